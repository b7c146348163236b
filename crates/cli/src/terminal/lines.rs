//! Reads the lines of a file or of standard input as they arrive, in bounded memory.
//!
//! A line ends with LF or CRLF, or with the input. Blank lines are skipped, but count in the numbering. A byte order
//! mark is no part of a line, and one of UTF-16 makes the input be converted to UTF-8. All other bytes stay as they are.

use std::fs::File;
use std::io::{self, BufRead, Cursor, Read};
use std::os::fd::AsFd;

use bytes::Bytes;
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use tokio::sync::mpsc;
use trine_protocol::limits::VALUE_BYTES_MAX;
use trine_protocol::{Error, ErrorCode};

use super::Failure;

/// Bytes of one read: what a pipe holds.
const CHUNK_BYTES: usize = 64 * 1024;
/// Chunks that are read ahead: enough to fill the largest batch of messages.
const CHUNKS_AHEAD_MAX: usize = 32;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// Some programs for DOS end a file with this byte.
const END_OF_FILE: u8 = 0x1a;
/// Bytes of the longest line, with its byte order mark and its line break.
const RAW_LINE_BYTES_MAX: usize = BYTE_ORDER_MARK.len() + VALUE_BYTES_MAX + "\r\n".len();

/// A line that is not blank, without its line break.
#[derive(Debug)]
pub(crate) struct Line {
    /// From 1, as an editor counts.
    pub(crate) number: u64,
    pub(crate) text: Bytes,
}

/// Opens a file. No name, or `-`, is standard input.
pub(crate) fn open(path: Option<&str>) -> Result<File, Failure> {
    let (name, opened) = match path {
        None | Some("-") => ("standard input", io::stdin().as_fd().try_clone_to_owned().map(File::from)),
        Some(path) => (path, File::open(path)),
    };
    opened.map_err(|error| Failure::failed(format!("cannot read the lines of {name}: {error}")))
}

/// The lines of an input.
pub(crate) struct Lines {
    chunks: mpsc::Receiver<io::Result<Vec<u8>>>,
    chunk: Cursor<Vec<u8>>,
    /// The beginning of the next line.
    partial: Vec<u8>,
    /// The number of the next line.
    number: u64,
    /// Lines before this one are passed over, whatever they contain.
    first: u64,
}

impl Lines {
    /// Starts to read. A read cannot be cancelled, so it gets a thread that the end of the program does not wait for.
    pub(crate) fn read(input: impl Read + Send + 'static, first: u64) -> Result<Self, Failure> {
        let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD_MAX);
        let read = move || {
            if let Err(error) = read_chunks(input, &sender) {
                drop(sender.blocking_send(Err(error)));
            }
        };
        std::thread::Builder::new().name("lines".into()).spawn(read).map_err(Failure::no_runtime)?;
        Ok(Self { chunks, chunk: Cursor::default(), partial: Vec::new(), number: 1, first })
    }

    /// The next line, or None at the end. A call that is cancelled loses nothing.
    pub(crate) async fn next(&mut self) -> Result<Option<Line>, Failure> {
        loop {
            self.chunk.read_until(b'\n', &mut self.partial).expect("memory can be read");
            if self.partial.last() == Some(&b'\n') {
                match self.end_line()? {
                    Some(line) => return Ok(Some(line)),
                    None => continue,
                }
            }
            if self.number < self.first {
                self.partial.clear();
            }
            if self.partial.len() > RAW_LINE_BYTES_MAX {
                return self.end_line();
            }
            match self.chunks.recv().await {
                Some(Ok(chunk)) => self.chunk = Cursor::new(chunk),
                Some(Err(error)) => return Err(Failure::failed(format!("cannot read line {}: {error}", self.number))),
                None => return self.end_line(),
            }
        }
    }

    /// Parses the buffered bytes as one line. Returns None if the line is skipped.
    fn end_line(&mut self) -> Result<Option<Line>, Failure> {
        let (raw, number) = (std::mem::take(&mut self.partial), self.number);
        self.number += 1;
        if number < self.first {
            return Ok(None);
        }
        // `cat` leaves the mark of each file at the beginning of a line.
        let start = if raw.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.len() } else { 0 };
        let mut text = &raw[start..];
        while let [rest @ .., b'\r' | b'\n'] = text {
            text = rest;
        }
        let refuse = |code, why: &str| Err(Error::new(code, format!("line {number} {why}")).into());
        let is_whole_input = number == 1 && raw.last() != Some(&b'\n');
        if is_whole_input && text.contains(&b'\r') {
            let why = "has carriage returns and no line feed: convert the input with `tr '\\r' '\\n'`";
            return refuse(ErrorCode::InvalidArgument, why);
        }
        if text.contains(&0) {
            let why = "has a zero byte, so it is not text: unpack the input, or save it as UTF-8";
            return refuse(ErrorCode::InvalidArgument, why);
        }
        if text.len() > VALUE_BYTES_MAX || raw.len() > RAW_LINE_BYTES_MAX {
            return refuse(ErrorCode::TooLarge, &format!("is longer than {VALUE_BYTES_MAX} bytes"));
        }
        if matches!(text.trim_ascii_start(), [] | [END_OF_FILE]) {
            return Ok(None);
        }
        Ok(Some(Line { number, text: Bytes::copy_from_slice(text) }))
    }
}

/// Passes the input on until it ends, or until nobody wants it.
fn read_chunks(mut input: impl Read, chunks: &mpsc::Sender<io::Result<Vec<u8>>>) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut length = input.read(&mut buffer)?;
    let marked = Encoding::for_bom(&buffer[..length]).map(|(encoding, _)| encoding);
    let mut utf_16 = marked.filter(|encoding| *encoding != UTF_8).map(Encoding::new_decoder_with_bom_removal);
    loop {
        let (chunk, is_valid) = match &mut utf_16 {
            Some(decoder) => decode(decoder, &buffer[..length]),
            None => (buffer[..length].to_vec(), true),
        };
        let is_wanted = chunks.blocking_send(Ok(chunk)).is_ok();
        if !is_valid {
            return Err(io::Error::other("the input begins as UTF-16, but this line is not valid UTF-16"));
        }
        if length == 0 || !is_wanted {
            return Ok(());
        }
        length = input.read(&mut buffer)?;
    }
}

/// Converts bytes to UTF-8 as far as they are valid, and says whether all were. No bytes are the end of the input.
fn decode(decoder: &mut Decoder, bytes: &[u8]) -> (Vec<u8>, bool) {
    let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len()).expect("a chunk is small");
    let mut text = String::with_capacity(capacity);
    let (result, _) = decoder.decode_to_string_without_replacement(bytes, &mut text, bytes.is_empty());
    (text.into_bytes(), result == DecoderResult::InputEmpty)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines of an input that arrives in two parts, each as `NUMBER:TEXT`, and then the error if there is one.
    async fn read_in_parts(input: &[u8], cut: usize, first: u64) -> Vec<String> {
        let input = Cursor::new(input[..cut].to_vec()).chain(Cursor::new(input[cut..].to_vec()));
        let (mut lines, mut found) = (Lines::read(input, first).unwrap(), Vec::new());
        loop {
            match lines.next().await {
                Ok(Some(line)) => found.push(format!("{}:{}", line.number, line.text.escape_ascii())),
                Ok(None) => return found,
                Err(failure) => return [found, vec![failure.line]].concat(),
            }
        }
    }

    fn utf_16(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(bytes_of).collect()
    }

    #[tokio::test]
    async fn a_file_gives_the_same_lines_however_it_was_saved_and_wherever_a_read_ends() {
        let text = "a\n\n \t\n é\rb \n\u{1f600}";
        let windows = text.replace('\n', "\r\n");
        let forms = [
            text.into(),
            format!("{text}\n\n").into_bytes(),
            format!("\u{feff}{windows}\r\n\u{1a}").into_bytes(),
            text.replace("\n é", "\n\u{feff} é").into_bytes(),
            utf_16(&windows, u16::to_le_bytes),
            utf_16(text, u16::to_be_bytes),
        ];
        for form in forms {
            for cut in 2..form.len() {
                let expected = ["1:a", r"4: \xc3\xa9\rb ", r"5:\xf0\x9f\x98\x80"];
                assert_eq!(read_in_parts(&form, cut, 1).await, expected, "{} at {cut}", form.escape_ascii());
            }
        }
        assert_eq!(read_in_parts(b"caf\xe9\n", 0, 1).await, [r"1:caf\xe9"], "other encodings stay as they are");
    }

    #[tokio::test]
    async fn what_is_no_line_of_text_is_refused_with_its_number() {
        let longest = "x".repeat(VALUE_BYTES_MAX);
        let half_a_character = [utf_16("a\nb", u16::to_le_bytes), vec![0]].concat();
        for (input, lines_before, why) in [
            (format!("\u{feff}{longest}\r\n{longest}x\nb\n").into_bytes(), 1, "TooLarge: line 2 is longer"),
            (format!("a\n{}", " ".repeat(2 * VALUE_BYTES_MAX)).into_bytes(), 1, "TooLarge: line 2 is longer"),
            (b"a\rb\r".to_vec(), 0, "line 1 has carriage returns"),
            (b"a\n\nb\0\n".to_vec(), 1, "line 3 has a zero byte"),
            (half_a_character, 1, "cannot read line 2"),
        ] {
            let found = read_in_parts(&input, 0, 1).await;
            assert_eq!(found.len(), lines_before + 1, "{why}");
            assert!(found[lines_before].contains(why), "{}", found[lines_before]);
        }
        let skipped = format!("a\n{longest}{longest}\nb\n");
        assert_eq!(read_in_parts(skipped.as_bytes(), 0, 3).await, ["3:b"]);
    }
}
