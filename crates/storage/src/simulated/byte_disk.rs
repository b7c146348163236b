//! The simulated disk of one node with real bytes: the real log, its format and its recovery run on files in memory.
//!
//! Writes go through [`SegmentLog`] into [`SimFiles`], and a start reads them back with the code that the server uses.
//! So lost blocks, torn sectors, disk errors and flipped bits meet the real code, not a model of it. The same holds for
//! the body files ([`Bodies`]). Only the record store is a model ([`SimState`]), because sled does not run in memory.
//!
//! # Bit flips
//! A bit flips only in data that a later durable record proves to have been durable. Damage in the last synced round
//! looks like a torn write, as the log's documentation admits. After a flip, a start must either refuse or recover
//! exactly what it would have without the flip: the bit may lie after the end of a segment, or in a segment that is no
//! longer needed.

use std::collections::BTreeMap;
use std::path::Path;

use trine_primitives::ids::{GroupId, Incarnation, Index, NodeId};
use trine_replica::effect::Write;

use super::files::SimFiles;
use super::state::SimState;
use super::{Draw, Failing, SimulatedDisk};
use crate::assemble::{assemble_groups, load_records};
use crate::bodies::Bodies;
use crate::identity::{FORMAT_VERSION, Identity};
use crate::log::{LogsRecovered, Medium as _, segment_number};
use crate::{LogOptions, LogStore, Recovered, SegmentLog, StateStore, StorageError};

/// The disk of a simulated node, with the bytes of its log.
#[derive(Debug)]
pub struct ByteDisk {
    files: SimFiles,
    /// None while the process is down.
    log: Option<SegmentLog<SimFiles>>,
    /// The body files.
    bodies: SimFiles,
    state: Bodies<SimState, SimFiles>,
    identity: Identity,
    options: LogOptions,
    /// Where the log ended at the last sync: segment and offset.
    synced: (u64, u64),
    /// Everything before this position was durable, as a record synced later says.
    proven: (u64, u64),
    /// A copy of the files from before the first bit flip.
    sound: Option<SimFiles>,
}

impl ByteDisk {
    /// Creates an empty disk with segments of `segment_bytes` bytes.
    pub fn new(segment_bytes: u64) -> Self {
        let bodies = SimFiles::new(Path::new("bodies"));
        let state = Bodies::open(SimState::default(), bodies.clone(), 0, segment_bytes).expect("nothing is in it");
        Self {
            files: SimFiles::new(Path::new("log")),
            log: None,
            bodies,
            state,
            identity: Identity {
                format: FORMAT_VERSION,
                node: NodeId::numbered(1),
                incarnation: Incarnation(0x5eed),
                cluster: None,
                groups: 0,
                ready: false,
                joins: false,
                refuses_foreign_hosts: true,
            },
            options: LogOptions { segment_bytes },
            synced: (0, 0),
            proven: (0, 0),
            sound: None,
        }
    }

    fn log(&mut self) -> &mut SegmentLog<SimFiles> {
        self.log.as_mut().expect("the process is up")
    }

    fn open_log(&self, files: SimFiles) -> Result<(SegmentLog<SimFiles>, LogsRecovered), StorageError> {
        SegmentLog::open_on(files, &self.identity, self.options.clone())
    }

    /// Makes all operations of the state store fail, including syncs of the body files.
    fn fail_state(&mut self) {
        self.state.records_mut().refuses = true;
        self.bodies.fail(Failing::Sync);
    }

    /// The number of segment files.
    pub fn segments(&self) -> u64 {
        self.log.as_ref().map_or(0, SegmentLog::segments)
    }

    /// Checks that a bit flip which the start did not notice has changed nothing.
    fn compare_with_sound(&mut self, found: &LogsRecovered) -> Result<(), StorageError> {
        let Some(sound) = self.sound.take() else { return Ok(()) };
        // The copy may have been made while the disk was failing.
        sound.clear_faults();
        let (_, expected) = self.open_log(sound)?;
        if *found == expected {
            return Ok(());
        }
        // Not `Corrupt`, which a damaged disk may report: here the log has a bug.
        Err(StorageError::Refused { what: "a flipped bit went unnoticed and changed the recovered data".to_owned() })
    }
}

impl LogStore for ByteDisk {
    fn append(&mut self, write: &Write) -> Result<(), StorageError> {
        self.state.records().check_order(write)?;
        self.log().append(write)
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.log().sync()?;
        let end = self.log().end();
        if end > self.synced {
            self.proven = self.synced;
            self.synced = end;
        }
        Ok(())
    }

    fn idle(&mut self, now_us: u64) -> Result<(), StorageError> {
        self.log().idle(now_us)
    }

    fn begin_wipe(&mut self) {
        self.log().begin_wipe();
    }
}

impl SimulatedDisk for ByteDisk {
    fn state(&mut self) -> &mut dyn StateStore {
        &mut self.state
    }
    fn start(&mut self, groups: u32) -> Result<BTreeMap<GroupId, Recovered>, StorageError> {
        let (mut log, logs) = self.open_log(self.files.clone())?;
        self.compare_with_sound(&logs)?;
        self.synced = log.end();
        self.proven = (0, 0);
        let records = self.state.records().clone();
        // The memory of the old process is gone, so the layer is created again over the remaining records.
        self.state = Bodies::open(records, self.bodies.clone(), groups, self.options.segment_bytes)?;
        let mut recovered = assemble_groups(groups, &mut log, logs, self.state.records())?;
        load_records(&mut recovered, &self.state)?;
        self.log = Some(log);
        self.identity.ready = true;
        Ok(recovered)
    }

    fn hand_over(&mut self) -> Result<(), StorageError> {
        self.log().hand_over()
    }

    fn die(&mut self, power: bool, below: Draw<'_>) {
        // The buffers of the process are lost; the data of the operating system is not.
        self.log = None;
        let keep = below(self.state.records().pending() as u64 + 1) as usize;
        self.state.records_mut().crash(keep);
        if power {
            self.files.cut_power(below);
            self.bodies.cut_power(below);
        }
    }

    fn fail(&mut self, failing: Failing) {
        match failing {
            Failing::State => self.fail_state(),
            Failing::Write | Failing::Sync => self.files.fail(failing),
        }
    }

    fn fill(&mut self) {
        self.files.fill();
        self.fail_state();
        self.bodies.fill();
    }

    fn clear_faults(&mut self) {
        self.files.clear_faults();
        self.bodies.clear_faults();
        self.state.records_mut().refuses = false;
    }

    fn rot_body(&mut self, group: GroupId, id: Index, below: Draw<'_>) -> bool {
        let Some((name, offset, bytes)) = self.state.place_of(group, id) else { return false };
        self.bodies.flip(&name, offset + below(bytes), below(8) as u32);
        true
    }

    fn rot(&mut self, below: Draw<'_>) -> bool {
        assert!(self.log.is_none(), "a bit that flips under a running process is found at its next start");
        let (last, end) = self.proven;
        let mut segments = Vec::new();
        for name in self.files.names().expect("names are in memory") {
            let Some(number) = segment_number(&name).filter(|number| *number <= last) else { continue };
            let bytes = self.files.read(&name).expect("bytes are in memory").len() as u64;
            segments.push((name, if number == last { end.min(bytes) } else { bytes }));
        }
        let total: u64 = segments.iter().map(|(_, bytes)| bytes).sum();
        if total == 0 {
            return false;
        }
        if self.sound.is_none() {
            self.sound = Some(self.files.copy());
        }
        let mut at = below(total);
        for (name, bytes) in segments {
            if at < bytes {
                self.files.flip(&name, at, below(8) as u32);
                break;
            }
            at -= bytes;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;

    const SMALL: u64 = 1024;

    /// A disk with some rounds on it, spread over several segments.
    fn with_rounds(rounds: u64) -> ByteDisk {
        let mut disk = ByteDisk::new(SMALL);
        disk.start(3).unwrap();
        for index in 1..=rounds {
            disk.append(&entries(G, index, index, 3)).unwrap();
            disk.sync().unwrap();
            disk.idle(0).unwrap();
        }
        disk
    }

    fn found(disk: &mut ByteDisk) -> usize {
        disk.start(3).unwrap()[&G].entries.len()
    }

    #[test]
    fn restart_makes_data_of_a_failed_sync_durable() {
        let mut disk = with_rounds(20);
        disk.append(&entries(G, 21, 21, 3)).unwrap();
        disk.fail(Failing::Sync);
        assert!(disk.sync().is_err());
        disk.die(false, &mut |_| 0);
        disk.clear_faults();
        // The restarted process reads the entry back and may acknowledge it to its leader, so from here on it must be
        // durable.
        assert_eq!(found(&mut disk), 21);
        disk.die(true, &mut |_| 0);
        assert_eq!(found(&mut disk), 21);
    }

    #[test]
    fn flipped_bit_is_detected_or_harmless() {
        let mut draw = draws(3);
        let mut refused = 0;
        let mut harmless = 0;
        for _ in 0..400 {
            let mut disk = with_rounds(30);
            disk.append(&entries(G, 31, 31, 3)).unwrap();
            disk.hand_over().unwrap();
            disk.die(true, &mut draw);
            assert!(disk.rot(&mut draw));
            match disk.start(3) {
                Ok(_) => harmless += 1,
                Err(StorageError::Corrupt { .. }) => refused += 1,
                Err(other) => panic!("{other}"),
            }
        }
        assert!(refused > 250 && harmless > 0, "{refused} refused, {harmless} harmless");
    }

    #[test]
    fn bits_flip_only_in_data_proven_durable() {
        let mut disk = ByteDisk::new(SMALL);
        disk.start(3).unwrap();
        disk.append(&entries(G, 1, 1, 1)).unwrap();
        disk.die(true, &mut |_| 0);
        assert!(!disk.rot(&mut |_| 0));
    }

    #[test]
    fn full_disk_starts_and_takes_writes_until_its_segment_is_full() {
        let mut disk = with_rounds(5);
        disk.fill();
        disk.die(false, &mut |_| 0);
        assert_eq!(found(&mut disk), 5);
        let mut index = 5;
        let refused = loop {
            match disk.append(&entries(G, index + 1, index + 1, 3)) {
                Ok(()) => index += 1,
                Err(error) => break error,
            }
        };
        assert!(refused.is_retryable(), "{refused} at {index}");
        disk.sync().unwrap();
        disk.idle(0).unwrap();
        disk.clear_faults();
        disk.append(&entries(G, index + 1, index + 1, 3)).expect("a refusal is not final");
        disk.sync().unwrap();
        disk.die(true, &mut |_| 0);
        assert_eq!(found(&mut disk) as u64, index + 1);
    }
}
