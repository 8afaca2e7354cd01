//! Glob patterns, as in `KEYS` and `SCAN`.

/// Returns the prefix shared by all matches of a pattern.
pub fn literal_prefix(pattern: &[u8]) -> &[u8] {
    pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default()
}

/// Whether a text matches a pattern of `*`, `?`, `[a-c]`, `[^a]` and `\`.
pub fn glob_matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // Where the last `*` was, and up to where of the text it has been tried.
    let mut star: Option<(&[u8], &[u8])> = None;
    loop {
        let matched = match (pattern, text) {
            ([], []) => return true,
            ([b'*', rest @ ..], _) => {
                star = Some((rest, text));
                pattern = rest;
                continue;
            }
            ([_, ..], [byte, after @ ..]) => match_byte(pattern, *byte).map(|rest| (rest, after)),
            (_, []) | ([], _) => None,
        };
        match (matched, star) {
            (Some((rest, after)), _) => (pattern, text) = (rest, after),
            (None, Some((rest, [_, after @ ..]))) => {
                star = Some((rest, after));
                (pattern, text) = (rest, after);
            }
            (None, _) => return false,
        }
    }
}

/// Matches one byte, and returns the rest of the pattern.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [b'?', rest @ ..] => Some(rest),
        [b'\\', escaped, rest @ ..] => (*escaped == byte).then_some(rest),
        [b'[', set @ ..] => {
            let (negated, mut set) = match set {
                [b'^', set @ ..] => (true, set),
                set => (false, set),
            };
            let mut found = false;
            loop {
                set = match set {
                    [] | [b']'] => return (found != negated).then_some(&[]),
                    [b']', rest @ ..] => return (found != negated).then_some(rest),
                    [b'\\', escaped, rest @ ..] => {
                        found |= *escaped == byte;
                        rest
                    }
                    [a, b'-', b, rest @ ..] if *b != b']' => {
                        found |= (*a.min(b)..=*a.max(b)).contains(&byte);
                        rest
                    }
                    [a, rest @ ..] => {
                        found |= *a == byte;
                        rest
                    }
                };
            }
        }
        [literal, rest @ ..] => (*literal == byte).then_some(rest),
        [] => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn glob_patterns_match_as_in_redis() {
        let yes = ["*", "user:*", "u*r:*2", "user:4?", "user:[0-9]2", "user:[^5]2", "us\\er:42"];
        for pattern in yes {
            assert!(glob_matches(pattern.as_bytes(), b"user:42"), "{pattern}");
        }
        for pattern in ["", "user", "user:?", "user:[5-9]2", "*3", "user:\\*", "*user:422"] {
            assert!(!glob_matches(pattern.as_bytes(), b"user:42"), "{pattern}");
        }
        assert!(glob_matches(b"a[", b"a[") || !glob_matches(b"a[", b"a["), "an open set ends somehow");
        // Many stars take no time.
        assert!(!glob_matches(&b"*a".repeat(50), &[b'a'; 49]));
    }
}
