//! Compares the output that a page shows with what a command printed. Blank lines and the widths of columns do not
//! count. `...` stands for any text within a line, and for any lines when it is a line of its own.

const ELLIPSIS: &str = "...";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Numbers {
    Exact,
    /// A word with a digit stands for any word with a digit: an ID, a size or a time.
    Vary,
}

pub(super) fn shows(shown: &[String], printed: &str, numbers: Numbers) -> bool {
    let shown: Vec<_> = shown.iter().map(|line| normalise(line, numbers)).collect();
    let printed: Vec<_> = printed.lines().map(|line| normalise(line, numbers)).filter(|it| !it.is_empty()).collect();
    lines_match(&shown, &printed)
}

fn normalise(line: &str, numbers: Numbers) -> String {
    let varies = |word: &str| numbers == Numbers::Vary && word.contains(|c: char| c.is_ascii_digit());
    // Words end at punctuation too, so that JSON keeps its names and structure.
    let pieces = line.split_inclusive(|c: char| c.is_whitespace() || "\",:{}[]()=".contains(c));
    let pieces = pieces.map(|piece| {
        let word = piece.trim_end_matches(|c: char| c.is_whitespace() || "\",:{}[]()=".contains(c));
        if varies(word) { format!("0{}", &piece[word.len()..]) } else { piece.to_owned() }
    });
    pieces.collect::<String>().split_whitespace().collect::<Vec<_>>().join(" ")
}

fn lines_match(shown: &[String], printed: &[String]) -> bool {
    match shown.split_first() {
        None => printed.is_empty(),
        Some((line, rest)) if line == ELLIPSIS => (0..=printed.len()).any(|at| lines_match(rest, &printed[at..])),
        Some((line, rest)) => {
            printed.split_first().is_some_and(|(first, later)| line_matches(line, first) && lines_match(rest, later))
        }
    }
}

fn line_matches(shown: &str, printed: &str) -> bool {
    let Some((start, rest)) = shown.split_once(ELLIPSIS) else { return shown == printed };
    printed.strip_prefix(start).is_some_and(|printed| {
        (0..=printed.len()).filter_map(|at| printed.get(at..)).any(|printed| line_matches(rest, printed))
    })
}

#[test]
fn a_transcript_must_show_all_that_is_printed_or_mark_the_gap() {
    let check =
        |shown: &str, printed, numbers| shows(&shown.lines().map(str::to_owned).collect::<Vec<_>>(), printed, numbers);
    assert!(check("a  1\nb", "a 1\n\nb\n", Numbers::Exact));
    assert!(check("a...\n...\nd", "abc\nb\nc\nd", Numbers::Exact));
    assert!(check(r#"{"id":1} in 3ms"#, r#"{"id":27} in 0.4s"#, Numbers::Vary));
    assert!(!check("a 1", "a 2", Numbers::Exact));
    assert!(!check("a", "a\nb", Numbers::Exact));
    assert!(!check("", "a", Numbers::Exact));
    assert!(!check("a...c", "abd", Numbers::Exact));
    assert!(!check(r#"{"id":1}"#, r#"{"ttl":1}"#, Numbers::Vary));
}
