//! Reads a backup, block by block. Any difference from what was written is reported with its byte range.

use std::io::Read;

use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use trine_primitives::record::{self, Change};
use trine_protocol::codec;

use super::pairs::Pairs;
use super::{
    BLOCK_BYTES_MAX, BLOCK_HEADER_BYTES, DIGEST_BYTES, FORMAT_VERSION, FileDigest, GroupEnd, Header, Kind, MAGIC,
    PREAMBLE_BYTES, Summary, check_level, checksum,
};

/// A damaged part of a backup.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bytes {from} to {to}: {why}")]
pub struct Damage {
    /// The first byte of the damaged part.
    pub from: u64,
    /// The byte after the damaged part.
    pub to: u64,
    /// The reason.
    pub why: String,
    /// Whether the part is intact, and a newer version wrote it.
    pub is_too_new: bool,
}

/// Part of a backup after its header.
#[derive(Debug, PartialEq, Eq)]
pub enum Item {
    /// The group and a part of its stream.
    Bytes(u32, Vec<u8>),
    /// The end of a group.
    GroupEnd(GroupEnd),
}

/// Reads a backup.
#[derive(Debug)]
pub struct Reader<R> {
    input: R,
    at: u64,
    number: u32,
    digest: Sha256,
    header: Header,
    /// The current group.
    group: u32,
    end: Option<(Summary, FileDigest)>,
}

impl<R: Read> Reader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// If the file is no backup, has another format version, or is damaged.
    pub fn open(input: R) -> Result<Self, Damage> {
        let header = Header { cluster_id: 0, groups: 0, begun_ms: 0, program: String::new(), level: None };
        let mut reader = Self { input, at: 0, number: 0, digest: Sha256::new(), header, group: 0, end: None };
        let preamble = reader.take(PREAMBLE_BYTES as usize, "a backup's first bytes")?;
        let (magic, version) = preamble.split_at(MAGIC.len());
        if magic != MAGIC {
            return Err(damage(0, MAGIC.len() as u64, "this is not a trine backup"));
        }
        let version = u32::from_be_bytes(version.try_into().expect("4 of 12 bytes"));
        let header = reader.first_block();
        let wrong_format = |why: &str| damage(MAGIC.len() as u64, PREAMBLE_BYTES, why);
        if !(1..=FORMAT_VERSION).contains(&version) {
            let reads = format!("the backup has format {version}, this program reads formats 1 to {FORMAT_VERSION}");
            return Err(match header.ok().and_then(|header| check_level(&header.level?).err()) {
                Some(install) => Damage { is_too_new: true, ..wrong_format(&install) },
                None => wrong_format(&reads),
            });
        }
        reader.header = header?;
        if reader.header.format() != version {
            return Err(wrong_format(&format!("the header is not one of format {version}")));
        }
        Ok(reader)
    }

    /// Reads the header, also one to which a later format has added fields.
    fn first_block(&mut self) -> Result<Header, Damage> {
        let (kind, payload, from) = self.block()?;
        if kind != Kind::Header {
            return Err(self.wrong(from, "a backup must begin with its header"));
        }
        codec::decode("the header", &payload).map_err(|bad| self.wrong(from, &bad.message))
    }

    /// The header of the backup.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Reads the next item. Returns None at the end, after the digest was checked.
    ///
    /// # Errors
    /// The damaged part.
    pub fn next_item(&mut self) -> Result<Option<Item>, Damage> {
        if self.end.is_some() {
            return Ok(None);
        }
        let (kind, payload, from) = self.block()?;
        let group = self.group;
        let groups = self.header.groups;
        match kind {
            Kind::Bytes if group < groups => Ok(Some(Item::Bytes(group, payload))),
            Kind::GroupEnd if group < groups => {
                let end: GroupEnd = self.decode(from, &payload)?;
                if end.group != group {
                    return Err(
                        self.wrong(from, &format!("the end of group {} comes in place of group {group}", end.group))
                    );
                }
                self.group += 1;
                Ok(Some(Item::GroupEnd(end)))
            }
            Kind::End if group == groups => {
                let summary = self.decode(from, &payload)?;
                self.finish(summary)?;
                Ok(None)
            }
            _ => Err(self.wrong(from, &format!("unexpected block {kind:?} after {group} of {groups} groups"))),
        }
    }

    /// The summary and the digest; None before the end was read.
    pub fn end(&self) -> Option<&(Summary, FileDigest)> {
        self.end.as_ref()
    }

    /// The number of bytes read so far.
    pub fn bytes(&self) -> u64 {
        self.at
    }

    fn finish(&mut self, summary: Summary) -> Result<(), Damage> {
        let computed: FileDigest = self.digest.clone().finalize().into();
        let from = self.at;
        let stored = self.take(DIGEST_BYTES, "the digest")?;
        if stored != computed {
            return Err(damage(0, self.at, "the digest of the file does not match"));
        }
        match self.input.read(&mut [0]) {
            Ok(0) => {}
            Ok(_) => return Err(damage(self.at, self.at + 1, "something follows the end of the backup")),
            Err(error) => return Err(damage(from, self.at, &format!("it cannot be read: {error}"))),
        }
        self.end = Some((summary, computed));
        Ok(())
    }

    /// Reads a block and returns its kind, its payload and its first byte's position.
    fn block(&mut self) -> Result<(Kind, Vec<u8>, u64), Damage> {
        let from = self.at;
        let head = self.take(BLOCK_HEADER_BYTES, "a block")?;
        let word = |at: usize| u32::from_be_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
        let length = word(0);
        let code = head[4];
        let number = word(5);
        let crc = word(9);
        if length as usize > BLOCK_BYTES_MAX {
            return Err(self.wrong(from, &format!("a block of {length} bytes exceeds the limit of {BLOCK_BYTES_MAX}")));
        }
        // If the length itself is damaged, the file may end earlier. The error then covers the whole block.
        let payload = self.take(length as usize, "a block").map_err(|damage| Damage { from, ..damage })?;
        if checksum(length, code, number, &payload) != crc {
            return Err(self.wrong(from, "the checksum of this block does not match"));
        }
        if number != self.number {
            return Err(self.wrong(from, &format!("this is block {number}, not block {}", self.number)));
        }
        self.number += 1;
        let kind = Kind::of(code).ok_or_else(|| self.wrong(from, &format!("unknown block kind {code}")))?;
        Ok((kind, payload, from))
    }

    fn take(&mut self, length: usize, what: &str) -> Result<Vec<u8>, Damage> {
        let from = self.at;
        let mut bytes = Vec::new();
        // Memory grows with the data that is really there, not with the length that a damaged block claims.
        let read = self.input.by_ref().take(length as u64).read_to_end(&mut bytes);
        self.at += bytes.len() as u64;
        if let Err(error) = read {
            return Err(damage(from, self.at, &format!("it cannot be read: {error}")));
        }
        if bytes.len() < length {
            let why = format!("the file ends here, within {what}");
            return Err(damage(from, from + length as u64, &why));
        }
        self.digest.update(&bytes);
        Ok(bytes)
    }

    fn decode<T: DeserializeOwned>(&self, from: u64, payload: &[u8]) -> Result<T, Damage> {
        record::decode(&[], payload).map_err(|bad| self.wrong(from, &bad.why))
    }

    /// The error for the bytes from `from` up to the current position.
    fn wrong(&self, from: u64, why: &str) -> Damage {
        damage(from, self.at, why)
    }
}

fn damage(from: u64, to: u64, why: &str) -> Damage {
    Damage { from, to, why: why.to_owned(), is_too_new: false }
}

/// A backup that was read to its end and found intact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// The header.
    pub header: Header,
    /// The end of each group.
    pub groups: Vec<GroupEnd>,
    /// The summary.
    pub summary: Summary,
    /// The length of the file.
    pub bytes: u64,
    /// The digest of the file.
    pub digest: FileDigest,
}

/// Reads a backup to its end, and passes all pairs to `each`.
///
/// # Errors
/// The damaged part.
pub fn verify<R: Read>(input: R, each: impl FnMut(u32, Vec<Change>) -> Result<(), String>) -> Result<Verified, Damage> {
    verify_rest(Reader::open(input)?, each)
}

/// The same for a backup of which only the header was read.
///
/// # Errors
/// The damaged part.
pub fn verify_rest<R: Read>(
    mut reader: Reader<R>,
    mut each: impl FnMut(u32, Vec<Change>) -> Result<(), String>,
) -> Result<Verified, Damage> {
    let mut groups = Vec::new();
    let mut pairs = Pairs::default();
    let mut records = 0;
    let mut bytes = 0;
    loop {
        let from = reader.bytes();
        let Some(item) = reader.next_item()? else { break };
        let wrong = |to: u64| move |why: String| damage(from, to, &why);
        match item {
            Item::Bytes(group, part) => {
                let changes = pairs.push(&part).map_err(wrong(reader.bytes()))?;
                records += changes.len() as u64;
                bytes += part.len() as u64;
                each(group, changes).map_err(wrong(reader.bytes()))?;
            }
            Item::GroupEnd(end) => {
                pairs.end().map_err(wrong(reader.bytes()))?;
                if (end.records, end.bytes) != (records, bytes) {
                    let why = format!("the group should have {} records, but has {records}", end.records);
                    return Err(damage(from, reader.bytes(), &why));
                }
                records = 0;
                bytes = 0;
                groups.push(end);
            }
        }
    }
    let bytes = reader.bytes();
    let (summary, digest) = reader.end().cloned().expect("the end was read");
    Ok(Verified { header: reader.header().clone(), groups, summary, bytes, digest })
}
