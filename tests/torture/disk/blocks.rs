//! Which bytes of a file a power cut leaves.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use super::Cut;
use crate::torture::random::Random;

/// The page cache writes blocks of this size.
const BLOCK_BYTES: usize = 4096;
/// A disk writes sectors of this size, each as a whole or not at all.
pub(super) const SECTOR_BYTES: usize = 512;
/// Bytes that are compared at a time.
const CHUNK_BYTES: usize = 64 * BLOCK_BYTES;

/// A cut's damage to unsynced data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Damage {
    /// Blocks with their old content.
    pub(crate) lost: u64,
    /// Blocks with their new content.
    pub(crate) kept: u64,
    /// Blocks of which only some sectors have their new content.
    pub(crate) torn: u64,
    /// Files that do not have their new length.
    pub(crate) lengths: u64,
    /// Changes of names that are lost.
    pub(crate) names: u64,
}

impl Damage {
    pub(crate) fn add(&mut self, other: Self) {
        self.lost += other.lost;
        self.kept += other.kept;
        self.torn += other.torn;
        self.lengths += other.lengths;
        self.names += other.names;
    }

    /// Whether anything differs from what the program wrote.
    pub(crate) fn is_any(&self) -> bool {
        self.lost + self.torn + self.lengths + self.names > 0
    }
}

/// Reads bytes at an offset; zeros beyond the end of the file.
fn read(file: &File, buffer: &mut [u8], offset: u64) {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset + filled as u64).expect("our own file can be read") {
            0 => break,
            count => filled += count,
        }
    }
    buffer[filled..].fill(0);
}

fn open(path: &Path) -> File {
    // A file that was never synced has no image yet: an empty one is made here.
    let options = File::options().read(true).write(true).create(true).truncate(false).clone();
    options.open(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Applies a power cut to the file at `path` and to the image of its durable content. Of the blocks that differ, some
/// get the content of the file and some that of the image; afterwards both are the same.
pub(crate) fn cut(path: &Path, image: &Path, cut: Cut, random: &mut Random) -> Damage {
    let file = open(path);
    let image = open(image);
    let length_of = |file: &File| file.metadata().expect("a length").len();
    let after = length_of(&file);
    let before = length_of(&image);
    let mut damage = Damage::default();
    let length = match random.below(3) {
        _ if after == before => after,
        _ if cut == Cut::All => before,
        0 => before,
        1 => after,
        _ => before.min(after) + random.below(before.abs_diff(after)),
    };
    damage.lengths += u64::from(length != after);
    let keep_percent = cut.keep_percent(&[0, 0, 20, 50, 80, 97, 100], random);
    let mut new = vec![0; CHUNK_BYTES];
    let mut old = vec![0; CHUNK_BYTES];
    let mut offset = 0;
    while offset < length {
        read(&file, &mut new, offset);
        read(&image, &mut old, offset);
        if new != old {
            let blocks = new.as_chunks_mut::<BLOCK_BYTES>().0.iter_mut().zip(old.as_chunks::<BLOCK_BYTES>().0);
            for (new, old) in blocks {
                if new != old {
                    choose(new, old, keep_percent, random, &mut damage);
                }
            }
            file.write_all_at(&new, offset).expect("our own file can be written");
            image.write_all_at(&new, offset).expect("our own file can be written");
        }
        offset += CHUNK_BYTES as u64;
    }
    for file in [&file, &image] {
        file.set_len(length).expect("our own file can be truncated");
    }
    damage
}

/// Decides what the disk has of a block whose content was `old`, and writes that into `new`.
fn choose(new: &mut [u8], old: &[u8], keep_percent: u64, random: &mut Random, damage: &mut Damage) {
    // If everything was written, or nothing, no block is torn.
    if keep_percent % 100 != 0 && random.chance(25) {
        for (new, old) in new.as_chunks_mut::<SECTOR_BYTES>().0.iter_mut().zip(old.as_chunks::<SECTOR_BYTES>().0) {
            if !random.chance(keep_percent) {
                new.copy_from_slice(old);
            }
        }
        damage.torn += 1;
    } else if random.chance(keep_percent) {
        damage.kept += 1;
    } else {
        new.copy_from_slice(old);
        damage.lost += 1;
    }
}
