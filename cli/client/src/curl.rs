//! `--show-curl`: renders a request as a `curl` command.

use std::fmt;
use std::path::PathBuf;

use super::call::ApiRequest;

/// Maximum size of a single argument: the kernel allows 128 KiB.
const ARGUMENT_BYTES_MAX: usize = 64 << 10;

/// Shows requests as `curl` commands, which name the token's file and never the token.
pub(super) struct CurlPrinter {
    pub(super) show: Box<dyn Fn(&str) + Send + Sync>,
    /// What comes behind `curl`, for TLS.
    pub(super) options: String,
    pub(super) token_file: Option<PathBuf>,
}

impl fmt::Debug for CurlPrinter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Curl")
    }
}

impl CurlPrinter {
    /// Shows the command that sends `call` to `url`.
    pub(super) fn show_request(&self, url: &str, call: &ApiRequest) {
        (self.show)(&self.format_command(url, call));
    }

    fn format_command(&self, url: &str, call: &ApiRequest) -> String {
        let mut command = format!("curl -i{}", self.options);
        if call.method != reqwest::Method::GET {
            command.push_str(&format!(" -X {}", call.method));
        }
        if let Some(file) = &self.token_file {
            let file = quoted(&file.display().to_string());
            command.push_str(&format!(" -H \"Authorization: Bearer $(cat {file})\""));
        }
        for (name, value) in &call.headers {
            command.push_str(&format!(" -H {}", quoted(&format!("{name}: {value}"))));
        }
        if !call.body.is_empty() || call.method == reqwest::Method::PUT {
            command.push_str(&format!(" {}", curl_data_argument(call.shown_body.as_ref().unwrap_or(&call.body))));
        }
        command.push_str(&format!(" {}", quoted(url)));
        command
    }
}

/// Returns what makes `curl` send exactly these bytes.
fn curl_data_argument(bytes: &[u8]) -> String {
    // Terminals interpret other control characters, and an argument cannot contain NUL.
    let is_plain = |text: &&str| !text.chars().any(|c| c.is_control() && c != '\n');
    let text = std::str::from_utf8(bytes).ok().filter(is_plain);
    match text.filter(|text| text.len() <= ARGUMENT_BYTES_MAX) {
        // curl treats a --data value that starts with @ as a file name.
        Some(text) => format!("--data-raw {}", quoted(text)),
        None => format!("--data-binary @<(printf '{}')", escape_for_printf(bytes)),
    }
}

/// Returns bytes as the format from which `printf` makes them, fit for single quotes.
fn escape_for_printf(bytes: &[u8]) -> String {
    let mut format = String::with_capacity(bytes.len());
    for &byte in bytes {
        match byte {
            b'%' => format.push_str("%%"),
            b'\n' => format.push_str("\\n"),
            // A dash in front would begin an option.
            b'-' if format.is_empty() => format.push_str("\\055"),
            b'\'' | b'\\' => format.push_str(&format!("\\{byte:03o}")),
            b' '..=b'~' => format.push(char::from(byte)),
            _ => format.push_str(&format!("\\{byte:03o}")),
        }
    }
    format
}

/// Returns `text` as a shell reads it as one word.
pub fn quoted(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,@%+".contains(c);
    if !text.is_empty() && text.chars().all(plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::process::{Command, Stdio};

    use super::*;
    use bytes::Bytes;
    use reqwest::Method;

    #[track_caller]
    fn assert_curl_command(call: &ApiRequest, expected: &str) {
        let curl = CurlPrinter {
            show: Box::new(|_| {}),
            options: String::new(),
            token_file: Some(PathBuf::from("/etc/the token")),
        };
        let token = "-H \"Authorization: Bearer $(cat '/etc/the token')\"";
        let expected = expected.replace("TOKEN", token);
        assert_eq!(curl.format_command("http://a:1/v1/kv/k?ttl=1s", call), expected);
    }

    #[test]
    fn curl_command_matches_the_request() {
        let url = "'http://a:1/v1/kv/k?ttl=1s'";
        let get = ApiRequest::new(Method::GET, String::new());
        assert_curl_command(&get, &format!("curl -i TOKEN {url}"));
        let put = |body: &'static [u8]| ApiRequest {
            body: Bytes::from_static(body),
            ..ApiRequest::new(Method::PUT, String::new()).with_header("if-match", "\"7\"")
        };
        let begin = "curl -i -X PUT TOKEN -H 'if-match: \"7\"'";
        assert_curl_command(&put(b"it's @home"), &format!("{begin} --data-raw 'it'\\''s @home' {url}"));
        assert_curl_command(&put(b""), &format!("{begin} --data-raw '' {url}"));
        assert_curl_command(&put(b"-x\n"), &format!("{begin} --data-raw '-x\n' {url}"));
        let made = |format: &str| format!("{begin} --data-binary @<(printf '{format}') {url}");
        assert_curl_command(&put(b"-\x1b[2J%'\\-\n"), &made(r"\055\033[2J%%\047\134-\n"));
        assert_curl_command(&put(b"\x001\xff"), &made(r"\0001\377"));
    }

    /// Bytes and texts that shells, `printf` or `curl` could take for something else.
    #[test]
    fn curl_body_survives_shell_quoting() {
        let every_byte: Vec<u8> = (0..=u8::MAX).collect();
        let long = "it's @long, 100% \n".repeat(10_000).into_bytes();
        let texts = ["", "@file", "a\nb", "\n", "it's", r"a\b\n%s", "$HOME `id` \"$(id)\" !!", "-x", "--", " "];
        let texts = texts.iter().map(|text| text.as_bytes().to_vec());
        for bytes in texts.chain([every_byte, b"-\r\n".to_vec(), long]) {
            // What stands in for curl prints what it would send.
            let curl = "curl() { case $1 in --data-raw) printf %s \"$2\";; *) cat \"${2#@}\";; esac; }";
            let script = format!("{curl}\ncurl {}", curl_data_argument(&bytes));
            let mut bash = Command::new("bash");
            let mut bash = bash.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a shell");
            let mut stdin = bash.stdin.take().expect("it is piped");
            stdin.write_all(script.as_bytes()).expect("it reads");
            drop(stdin);
            let output = bash.wait_with_output().expect("it ends");
            assert!(output.stdout == bytes, "{}", script.chars().take(300).collect::<String>());
        }
    }
}
