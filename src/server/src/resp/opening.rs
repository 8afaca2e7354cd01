//! Tells a connection that a web page has opened from that of a client, before any of it is parsed.
//!
//! A page can make a browser connect to any port, and chooses much of what it sends: the method, path and body of a
//! request, or bytes within a TLS or WebRTC handshake. A protocol of lines would find commands in those.

/// How much of a first line is looked at. The line of a request has shown its shape by then.
const LINE_BYTES_MAX: usize = 8 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Opening {
    /// More bytes are needed to tell.
    Incomplete,
    Client,
    Browser,
}

pub(super) fn classify_opening(input: &[u8]) -> Opening {
    match input.first() {
        None => return Opening::Incomplete,
        Some(first) if first.is_ascii_control() && !first.is_ascii_whitespace() => return Opening::Browser,
        // Memcached's binary protocol has no lines.
        Some(first) if !first.is_ascii() => return Opening::Client,
        Some(_) => {}
    }
    let start = &input[..input.len().min(LINE_BYTES_MAX)];
    let end = start.iter().position(|byte| *byte == b'\n');
    if end.is_none() && start.len() < LINE_BYTES_MAX {
        return Opening::Incomplete;
    }
    let mut words = start[..end.unwrap_or(start.len())].splitn(3, |byte| *byte == b' ').skip(1);
    let target = words.next().unwrap_or_default();
    let version = words.next().unwrap_or_default();
    let is_request = match end {
        Some(_) => target.starts_with(b"/") && version.starts_with(b"HTTP/"),
        // What is cut off may still make it one.
        None => target.first().is_none_or(|it| *it == b'/') && version.iter().zip(b"HTTP/").all(|(a, b)| a == b),
    };
    if is_request { Opening::Browser } else { Opening::Client }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn no_start_of_a_request_passes_for_a_client() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..1_000 {
            let mut length = || random.random_range(1..20) + [0, LINE_BYTES_MAX - 30][random.random_range(0..2)];
            let (method, path) = ("m".repeat(length()), "p".repeat(length()));
            let request = format!("{method} /{path} HTTP/1.1\r\nHost: a\r\n\r\nFLUSHALL\r\n").into_bytes();
            assert_eq!(classify_opening(&request), Opening::Browser);
            assert_ne!(classify_opening(&request[..random.random_range(0..request.len())]), Opening::Client);
        }
        for handshake in [&b"\x16\x03\x01"[..], b"\x00\x03\x00\x08"] {
            assert_eq!(classify_opening(handshake), Opening::Browser);
        }
    }

    #[test]
    fn clients_may_begin_with_paths_and_long_lines() {
        let (keys, value) = (" /page".repeat(2_000), "v".repeat(10_000));
        for line in ["*1", "", "GET /a", "SET version HTTP/1.1", &format!("get{keys}"), &format!("SET /a {value}")] {
            assert_eq!(classify_opening(format!("{line}\r\n").as_bytes()), Opening::Client, "{line}");
        }
        assert_eq!(classify_opening(b"\x80"), Opening::Client);
    }
}
