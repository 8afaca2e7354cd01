//! RESP 2 and 3, as a client speaks them. The reader does no I/O, so it serves real and simulated connections alike.
//! It panics on what is not RESP.

use bytes::{Buf, Bytes, BytesMut};

/// A reply. Maps and sets are flat lists, booleans are integers, and other numbers are text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RespValue {
    Nil,
    Integer(i64),
    Text(Bytes),
    Error(String),
    List(Vec<Self>),
    Push(Vec<Self>),
}

/// Reads replies as their bytes arrive, in time that is linear in their size.
#[derive(Debug, Default)]
pub struct RespReader {
    accepts_resp3: bool,
    /// The lists that have begun, from the outermost.
    open: Vec<OpenList>,
}

#[derive(Debug)]
struct OpenList {
    items: Vec<RespValue>,
    missing: usize,
    is_push: bool,
}

enum RespToken {
    Whole(RespValue),
    Begin(OpenList),
}

pub fn encode_command(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words.iter().map(AsRef::as_ref) {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

impl RespReader {
    /// Returns a reader for a client that may send `HELLO 3`.
    pub fn accepting_resp3() -> Self {
        Self { accepts_resp3: true, open: Vec::new() }
    }

    /// Takes the next reply from `input`. `None`: call it again when there is more.
    pub fn read(&mut self, input: &mut BytesMut) -> Option<RespValue> {
        self.read_with(input, Vec::push)
    }

    /// Like [`Self::read`], but keeps none of a list's items.
    pub fn skip(&mut self, input: &mut BytesMut) -> Option<()> {
        self.read_with(input, |_, _| {}).map(drop)
    }

    fn read_with(&mut self, input: &mut BytesMut, add: fn(&mut Vec<RespValue>, RespValue)) -> Option<RespValue> {
        loop {
            let value = match self.open.pop_if(|list| list.missing == 0) {
                Some(list) if list.is_push => RespValue::Push(list.items),
                Some(list) => RespValue::List(list.items),
                None => match self.take_token(input)? {
                    RespToken::Whole(value) => value,
                    RespToken::Begin(list) => {
                        self.open.push(list);
                        continue;
                    }
                },
            };
            let Some(list) = self.open.last_mut() else { return Some(value) };
            add(&mut list.items, value);
            list.missing -= 1;
        }
    }

    fn take_token(&self, input: &mut BytesMut) -> Option<RespToken> {
        let line_bytes = input.windows(2).position(|pair| pair == b"\r\n")?;
        let kind = input[0];
        assert!(self.accepts_resp3 || b"+-:$*".contains(&kind), "not RESP2: {}", input[..line_bytes].escape_ascii());
        let text = String::from_utf8_lossy(&input[1..line_bytes]).into_owned();
        let length = || text.parse::<usize>().expect("a length is a number");
        let begin = |missing| RespToken::Begin(OpenList { items: Vec::new(), missing, is_push: kind == b'>' });
        let mut end = line_bytes + 2;
        let token = match kind {
            b'_' => RespToken::Whole(RespValue::Nil),
            b'$' | b'*' if text == "-1" => RespToken::Whole(RespValue::Nil),
            b'+' | b',' | b'(' => RespToken::Whole(RespValue::Text(text.into())),
            b'-' => RespToken::Whole(RespValue::Error(text)),
            b':' => RespToken::Whole(RespValue::Integer(text.parse().expect("an integer is a number"))),
            b'#' => RespToken::Whole(RespValue::Integer((text == "t").into())),
            b'$' | b'=' => {
                let block = input.get(end..end + length() + 2)?;
                end += block.len();
                let string = block.strip_suffix(b"\r\n").expect("a string is as long as it says");
                RespToken::Whole(RespValue::Text(Bytes::copy_from_slice(string)))
            }
            b'*' | b'~' | b'>' => begin(length()),
            b'%' => begin(2 * length()),
            _ => panic!("not RESP: {}", input[..line_bytes].escape_ascii()),
        };
        input.advance(end);
        Some(token)
    }
}

#[cfg(test)]
mod tests {
    use super::RespValue::{Error, Integer, List, Nil, Push, Text};
    use super::*;

    #[test]
    fn replies_are_the_same_however_their_bytes_arrive() {
        let bytes = b"*3\r\n*0\r\n$-1\r\n%1\r\n$3\r\na\r\n\r\n:-7\r\n>1\r\n+hi\r\n-ERR no\r\n";
        let map = List(vec![Text("a\r\n".into()), Integer(-7)]);
        let expected = [List(vec![List(vec![]), Nil, map]), Push(vec![Text("hi".into())]), Error("ERR no".into())];
        for chunk_bytes in 1..=bytes.len() {
            let mut reader = RespReader::accepting_resp3();
            let mut input = BytesMut::new();
            let mut replies = Vec::new();
            for chunk in bytes.chunks(chunk_bytes) {
                input.extend_from_slice(chunk);
                replies.extend(std::iter::from_fn(|| reader.read(&mut input)));
            }
            assert_eq!(replies, expected, "in chunks of {chunk_bytes}");
        }
    }
}
