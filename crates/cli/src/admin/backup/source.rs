//! Opens a backup for reading. The first bytes say whether it is encrypted or compressed; its name says nothing.

use std::fs::File;
use std::io::{self, BufReader, Cursor, IsTerminal, Read, Seek};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use age::armor::ArmoredReader;
use age::{DecryptError, Decryptor, Identity};
use flate2::read::MultiGzDecoder;

use crate::terminal::Failure;

use super::keys::{self, Key};
use super::{folder, is_stream, no_temporary, unusable};

/// How a file of `age` begins, without and with `--armor`.
const AGE: [&[u8]; 2] = [b"age-encryption.", b"-----BEGIN AGE "];
const GZIP: &[u8] = b"\x1f\x8b";
/// Compressors whose files are recognised but not read.
const OTHERS: [(&[u8], &str); 3] = [(b"\x28\xb5\x2f\xfd", "zstd"), (b"\xfd7zXZ", "xz"), (b"BZh", "bzip2")];
/// Enough for each of these.
const HEAD_BYTES: u64 = 16;

/// An open backup. It stays readable if `--keep` deletes the file meanwhile.
pub(crate) struct Source {
    pub(crate) path: PathBuf,
    file: File,
    is_pipe: bool,
    pub(super) keys: Vec<Key>,
}

impl Source {
    /// Opens a file, the newest backup of a directory, or for `-` standard input.
    pub(crate) fn open(path: &Path, identities: &[PathBuf]) -> Result<Self, Failure> {
        if is_stream(path) && identities.iter().any(|file| is_stream(file)) {
            return Err(Failure::usage("only one of the backup and --identity can be standard input"));
        }
        let keys = keys::identities(identities)?;
        let path = if path.is_dir() && !is_stream(path) { folder::newest(path)? } else { path.to_owned() };
        let file =
            if is_stream(&path) { io::stdin().as_fd().try_clone_to_owned().map(File::from) } else { File::open(&path) };
        let mut file = file.map_err(|error| unusable(&path, &error))?;
        if file.is_terminal() {
            return Err(Failure::usage("standard input is a terminal: pipe a backup in, or name a file"));
        }
        let is_pipe = !matches!(file.stream_position(), Ok(0));
        Ok(Self { path, file, is_pipe, keys })
    }

    /// Copies a pipe to a file without a name, so that it can be read more than once. What is encrypted stays so.
    pub(crate) fn repeatable(mut self) -> Result<Self, Failure> {
        if !self.is_pipe {
            return Ok(self);
        }
        let mut file = tempfile::tempfile().map_err(no_temporary)?;
        io::copy(&mut self.file, &mut file).map_err(no_temporary)?;
        Ok(Self { file, is_pipe: false, ..self })
    }

    /// The plain backup, from its start.
    pub(crate) fn read(&self) -> Result<Box<dyn Read + '_>, Failure> {
        let rewound = if self.is_pipe { Ok(()) } else { (&self.file).rewind() };
        rewound.and_then(|()| unpacked(&self.file, &self.keys)).map_err(|error| unusable(&self.path, &error))
    }
}

/// Decrypts and decompresses, as far as the input needs it.
pub(super) fn unpacked<'a>(input: impl Read + 'a, keys: &[Key]) -> io::Result<Box<dyn Read + 'a>> {
    let (head, input) = peek(decrypted(BufReader::new(input), keys)?)
        .map_err(|error| io::Error::other(format!("the beginning of the backup is damaged: {error}")))?;
    if let Some((_, tool)) = OTHERS.iter().find(|(magic, _)| head.starts_with(magic)) {
        let what = format!("{tool} has compressed this file: pipe it through `{tool} -dc`, and name the file `-`");
        return Err(io::Error::other(what));
    }
    Ok(if head.starts_with(GZIP) { Box::new(MultiGzDecoder::new(input)) } else { input })
}

/// Decrypts the input, if it is encrypted.
pub(super) fn decrypted<'a>(input: impl Read + 'a, keys: &[Key]) -> io::Result<Box<dyn Read + 'a>> {
    let (head, input) = peek(input)?;
    if !AGE.iter().any(|magic| head.starts_with(magic)) {
        return Ok(input);
    }
    let identities = keys.iter().map(|key| key.as_ref() as &dyn Identity);
    let why = match Decryptor::new_buffered(ArmoredReader::new(input)).and_then(|file| file.decrypt(identities)) {
        Ok(plain) => return Ok(Box::new(plain)),
        Err(DecryptError::NoMatchingKeys) if keys.is_empty() => {
            "the backup is encrypted: name the file of the private key with --identity".to_owned()
        }
        Err(DecryptError::NoMatchingKeys) => "the backup is encrypted for other keys than --identity has".to_owned(),
        Err(error) => format!("the header of the encryption is damaged: {error}"),
    };
    Err(io::Error::other(why))
}

/// The first bytes, and the whole input.
fn peek<'a>(mut input: impl Read + 'a) -> io::Result<(Vec<u8>, Box<dyn Read + 'a>)> {
    let mut head = Vec::new();
    input.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(input))))
}
