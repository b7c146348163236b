//! Holds a backup, compressed and encrypted, while its groups are copied.
//!
//! The copy of a group may begin again, and neither gzip nor `age` can take bytes back. So the spool packs each piece
//! on its own, into a file without a name, which no kill leaves behind. The pieces in a row are one gzip file
//! (RFC 1952, section 2.2), so nothing is compressed twice.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use trine_storage::backup::Cut;

use super::keys::{Key, Recipients};
use super::source::decrypted;

/// Bytes of a backup in one piece. A few pieces are in memory at once, and 48 bytes for each of the others.
const PIECE_BYTES: usize = 1024 * 1024;

pub(super) struct Spool {
    file: File,
    recipients: Recipients,
    pieces: Vec<Piece>,
    /// The bytes behind the last piece.
    rest: Vec<u8>,
}

struct Piece {
    range: Range<u64>,
    key: Option<Key>,
}

impl Spool {
    pub(super) fn new(file: File, recipients: Recipients) -> Self {
        Self { file, recipients, pieces: Vec::new(), rest: Vec::new() }
    }

    /// Writes the whole backup to `out`. Returns the key that opens it, if it is encrypted.
    pub(super) fn finish(mut self, out: impl Write) -> io::Result<Option<Key>> {
        self.pack()?;
        self.recipients
            .seal(out, |out| self.pieces.iter().try_for_each(|piece| out.write_all(&self.compressed(piece)?)))
    }

    fn pack(&mut self) -> io::Result<()> {
        let start = self.file.stream_position()?;
        let key = self.recipients.seal(&self.file, |out| {
            // A node keeps the keys that change during the copy in a bounded table, so speed counts more than size.
            let mut gzip = GzEncoder::new(out, Compression::fast());
            gzip.write_all(&self.rest)?;
            gzip.finish().map(drop)
        })?;
        self.pieces.push(Piece { range: start..self.file.stream_position()?, key });
        self.rest.clear();
        Ok(())
    }

    fn compressed(&self, Piece { range, key }: &Piece) -> io::Result<Vec<u8>> {
        let mut stored = vec![0; (range.end - range.start) as usize];
        self.file.read_exact_at(&mut stored, range.start)?;
        let mut compressed = Vec::new();
        decrypted(stored.as_slice(), key.as_slice())?.read_to_end(&mut compressed)?;
        Ok(compressed)
    }
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.rest.len() == PIECE_BYTES {
            self.pack()?;
        }
        let free = PIECE_BYTES - self.rest.len();
        self.rest.write(&bytes[..bytes.len().min(free)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Cut for Spool {
    fn cut(&mut self, bytes: u64) -> io::Result<()> {
        let whole = (bytes / PIECE_BYTES as u64) as usize;
        if let Some(piece) = self.pieces.get(whole) {
            let compressed = self.compressed(piece)?;
            self.rest.clear();
            GzDecoder::new(compressed.as_slice()).read_to_end(&mut self.rest)?;
            self.file.cut(piece.range.start)?;
            self.pieces.truncate(whole);
        }
        self.rest.cut(bytes - self.pieces.len() as u64 * PIECE_BYTES as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::super::source::unpacked;
    use super::*;

    fn recipients() -> Recipients {
        Recipients::read(&[age::pq::Identity::generate().to_public().to_string()], &[]).unwrap()
    }

    fn read(stored: &[u8], keys: &[Key]) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        unpacked(stored, keys)?.read_to_end(&mut plain)?;
        Ok(plain)
    }

    #[test]
    fn a_cut_at_any_offset_of_a_piece_takes_back_exactly_what_follows() {
        const P: usize = PIECE_BYTES;
        for recipients in [Recipients::default(), recipients()] {
            let mut spool = Spool::new(tempfile::tempfile().unwrap(), recipients);
            let mut expected = Vec::new();
            let steps = [(P + 1, 0), (P, P), (9, P + 4), (1, P), (P + 7, P - 1), (2 * P, 2 * P + 1), (5, P + 3)];
            for ((written, kept), byte) in steps.into_iter().zip(1..) {
                for out in [&mut spool as &mut dyn Cut, &mut expected] {
                    out.write_all(&vec![byte; written]).unwrap();
                    out.cut(kept as u64).unwrap();
                }
            }
            let mut stored = Vec::new();
            let key = spool.finish(&mut stored).unwrap();
            assert!(read(&stored, key.as_slice()).unwrap() == expected);
        }
    }

    #[test]
    fn the_disk_gets_nothing_readable_and_the_writer_notices_damage_without_a_private_key() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut spool = Spool::new(file.reopen().unwrap(), recipients());
        spool.write_all(b"a body").unwrap();
        let mut stored = Vec::new();
        let key = spool.finish(&mut stored).unwrap();
        let refused = read(&std::fs::read(file.path()).unwrap(), &[]).unwrap_err();
        assert!(refused.to_string().contains("encrypted"), "{refused}");
        for offset in (30..stored.len()).step_by(13) {
            let mut damaged = stored.clone();
            damaged[offset] ^= 1;
            assert!(read(&damaged, key.as_slice()).is_err(), "a bit of byte {offset}");
            assert!(read(&stored[..offset], key.as_slice()).is_err(), "an end at {offset}");
        }
    }
}
