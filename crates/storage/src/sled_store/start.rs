//! Opens the store in two steps, so that a start that refuses has changed nothing.
//!
//! sled repairs a file while it opens it: it overwrites all that follows a damaged record, and may panic. So a start
//! first *examines* a private copy, and reads every key. The caller compares that copy with the log, and loads the
//! records from it. Only then does the store *take over*: the copy takes the place of the original. If the copy is on
//! another file system, sled opens the original, which recovers to the same contents.
//!
//! # Caveats
//! - A start copies sled's file. If the disks lack the free space, the copy goes to memory: a node on a
//!   full disk has to start, so that its queues can drain.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::sync::Once;

use sled::Batch;
use trine_primitives::ids::GroupId;
use trine_primitives::record;

use super::contents::Contents;
use super::copy::Copy;
use super::database::{self, Database};
use super::{Pointer, SledStore};
use crate::state_reader::SharedTree;
use crate::{StateStore as _, StorageError, keys, outdated};

/// What a store that works on a copy needs to take over.
#[derive(Debug)]
pub(super) struct Examined {
    /// The contents of the original.
    contents: Contents,
    /// The copy, if it can take the place of the original.
    beside: Option<Copy>,
}

impl SledStore {
    /// Opens the store in `path`, or creates it, with a cache of `cache_bytes`. If `fresh` is set, existing files are
    /// the remains of a first start that was killed, and are removed.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] if the store is damaged; otherwise any disk error.
    pub fn open(path: &Path, fresh: bool, cache_bytes: u64) -> Result<Self, StorageError> {
        if fresh && path.exists() {
            outdated::clear(path)?;
        }
        if database::numbers(path)?.is_empty() {
            return Ok(Self::new(path, Database::create(path, cache_bytes)?, cache_bytes));
        }
        Self::examine(path, cache_bytes)?.take_over()
    }

    fn new(path: &Path, database: Database, cache_bytes: u64) -> Self {
        Self {
            path: path.to_owned(),
            shared: SharedTree::new(&database.tree),
            database,
            cache_bytes,
            contents: Contents::default(),
            examined: None,
            rewrite_above: 0,
            dead_weight: None,
            rewrite: None,
            is_wiping: false,
            pointers: BTreeMap::new(),
            staging: BTreeMap::new(),
            dead: Vec::new(),
            failed: false,
            #[cfg(test)]
            batches_left: None,
        }
    }

    /// Opens a copy of the store in `path`, and checks all of it. The store itself stays as it is.
    pub(crate) fn examine(path: &Path, cache_bytes: u64) -> Result<Self, StorageError> {
        let number = database::newest(path)?;
        let original = database::directory(path, number);
        without_panic(&original.join("db"), || {
            let copy = Copy::of(path, &original)?;
            let database = Database::open_as(copy.path(), &original, number, cache_bytes)?;
            // sled keeps its file open. So a copy elsewhere is removed at once, and no killed process leaves one
            // behind.
            let beside = Some(copy).filter(|copy| copy.is_beside_original);
            let mut store = Self::new(path, database, cache_bytes);
            store.contents = store.read_contents()?;
            store.examined = Some(Examined { contents: store.contents.clone(), beside });
            store.recover()?;
            Ok(store)
        })
    }

    /// Removes the folder of the examined copy, which stays readable. A command that is killed then leaves none behind.
    pub(crate) fn unlink_copy(&mut self) {
        self.examined.iter_mut().for_each(|examined| examined.beside = None);
    }

    /// Makes the examined store the one in use, and removes all other databases.
    pub(crate) fn take_over(mut self) -> Result<Self, StorageError> {
        let Some(Examined { contents, beside }) = self.examined.take() else { return Ok(self) };
        database::leave_alone(&self.path, self.database.number)?;
        if beside.map_or(Ok(false), |copy| copy.replace(&self.database.path))? {
            return Ok(self);
        }
        let (path, number, cache_bytes) = (self.path.clone(), self.database.number, self.cache_bytes);
        // The original gets the memory of the copy.
        drop(self);
        let mut store = Self::new(&path, Database::open(&path, number, cache_bytes)?, cache_bytes);
        store.contents = contents;
        store.recover()?;
        Ok(store)
    }

    pub(super) fn read_contents(&self) -> Result<Contents, StorageError> {
        let mut contents = Contents::default();
        for pair in self.scan(..) {
            let (key, value) = pair?;
            contents.add(&key, &value);
        }
        Ok(contents)
    }

    /// Reads the pointers of all groups, finishes interrupted checkpoints and removes unused records.
    fn recover(&mut self) -> Result<(), StorageError> {
        let mut leftovers = self.read_pointers()?;
        // A group without a pointer may have the staged chunks of its first checkpoint. They share their generation
        // with the pointer to come, so they must not be removed later.
        for (group, _) in leftovers.extract_if(.., |(_, generation)| *generation == keys::POINTER_GENERATION) {
            self.remove(keys::all_staged(group))?;
        }
        self.dead = leftovers;
        for (group, generation) in self.dead.clone() {
            // 0.1.1 could lose a pointer. New records must not join the dead ones that it left.
            if generation == self.pointer(group).generation {
                let pointer = Pointer { generation: self.next_generation(group), ..Pointer::default() };
                self.write(Batch::default(), Some((group, pointer)))?;
            }
        }
        for (group, pointer) in self.pointers.clone() {
            if pointer.staged > 0 {
                self.apply_staged(group, pointer)?;
            } else {
                self.remove(keys::all_staged(group))?;
            }
        }
        self.sync()
    }

    /// Reads the pointers, and checks the records of each. Returns the generations that no pointer names.
    fn read_pointers(&mut self) -> Result<Vec<(GroupId, u32)>, StorageError> {
        self.pointers.clear();
        let mut key = Vec::new();
        let mut leftovers = Vec::new();
        // Reads one key per group and generation, then skips to the next generation.
        loop {
            let Some((found, value)) = self.scan(key..).next().transpose()? else { return Ok(leftovers) };
            let (group, generation) =
                keys::owner(&found).ok_or_else(|| self.corrupt(&format!("{found:?} is not a key of this store")))?;
            if found == keys::pointer(group) {
                let pointer: Pointer = record::decode(&found, &value).map_err(|bad| self.corrupt(&bad.to_string()))?;
                let stored = self.get(&keys::checksum(group))?;
                if stored.is_some_and(|stored| stored != self.contents.checksum(group, pointer.generation)) {
                    return Err(self.corrupt(&format!("the records of {group} do not match their checksum")));
                }
                self.pointers.insert(group, pointer);
            } else if self.pointers.get(&group).is_none_or(|pointer| pointer.generation != generation) {
                leftovers.push((group, generation));
            }
            key = keys::generation(group, generation).end;
        }
    }
}

thread_local! {
    static IS_EXAMINING: Cell<bool> = const { Cell::new(false) };
}

/// Runs a step in which sled may panic over a damaged file, and makes an error of that panic.
fn without_panic<T>(file: &Path, step: impl FnOnce() -> Result<T, StorageError>) -> Result<T, StorageError> {
    static QUIET: Once = Once::new();
    QUIET.call_once(|| {
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if !IS_EXAMINING.get() {
                report(panic);
            }
        }));
    });
    IS_EXAMINING.set(true);
    let outcome = panic::catch_unwind(AssertUnwindSafe(step));
    IS_EXAMINING.set(false);
    outcome.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
        let why: String = text.and_then(|text| text.lines().next()).unwrap_or_default().chars().take(200).collect();
        Err(StorageError::Corrupt { what: format!("{}: sled cannot read it: {why}", file.display()) })
    })
}
