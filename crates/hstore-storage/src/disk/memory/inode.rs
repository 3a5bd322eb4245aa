//! A file of the in-memory disk. Tracks the visible and the durable version of each sector.
//!
//! Invariants:
//! 1. `sectors` holds the visible contents. A missing sector reads as zeros.
//! 2. A sector is in `unsynced` exactly if it was written since the last sync. Its first version
//!    there is the durable one; the others were overwritten before being synced.
//! 3. Files with the same `edition` have the same durable contents.
//! 4. A sector is in `lost` if a failed sync dropped it. Reads still see the written bytes, but no
//!    later sync persists them, and a crash restores the durable version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::rng::Rng;

pub(super) const SECTOR_BYTES: u64 = 512;
/// The number of old versions of an unsynced sector that a crash can restore. Further intermediate
/// versions are discarded; the durable and the newest version are always available.
const VERSIONS_MAX: usize = 4;

/// Copies of a disk share sectors until they are written (copy-on-write).
type Sector = Arc<[u8; SECTOR_BYTES as usize]>;

#[derive(Clone, Default)]
pub(super) struct Inode {
    len: u64,
    durable_len: u64,
    sectors: BTreeMap<u64, Sector>,
    unsynced: BTreeMap<u64, Vec<Option<Sector>>>,
    lost: BTreeMap<u64, Option<Sector>>,
    /// The sectors whose reads fail until they are written again.
    unreadable: BTreeSet<u64>,
    edition: u64,
}

impl Inode {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn read_at(&self, offset: u64, buffer: &mut [u8]) -> usize {
        let bytes = self.len.saturating_sub(offset).min(buffer.len() as u64) as usize;
        let mut done = 0;
        while done < bytes {
            let (number, start, part) = locate(offset + done as u64, bytes - done);
            let target = &mut buffer[done..done + part];
            match self.sectors.get(&number) {
                Some(sector) => target.copy_from_slice(&sector[start..start + part]),
                None => target.fill(0),
            }
            done += part;
        }
        bytes
    }

    pub(super) fn write_at(&mut self, offset: u64, bytes: &[u8]) {
        self.len = self.len.max(offset + bytes.len() as u64);
        let mut done = 0;
        while done < bytes.len() {
            let (number, start, part) = locate(offset + done as u64, bytes.len() - done);
            self.edit_sector(number, |sector| {
                sector[start..start + part].copy_from_slice(&bytes[done..done + part]);
            });
            done += part;
        }
    }

    pub(super) fn set_len(&mut self, len: u64) {
        if len < self.len {
            let boundary = len / SECTOR_BYTES;
            let start = (len % SECTOR_BYTES) as usize;
            let beyond: Vec<u64> = self
                .sectors
                .range(boundary..)
                .map(|(&number, _)| number)
                .collect();
            for number in beyond {
                let from = if number == boundary { start } else { 0 };
                self.edit_sector(number, |sector| sector[from..].fill(0));
            }
        }
        self.len = len;
    }

    pub(super) fn sync(&mut self) {
        if self.durable_len != self.len || !self.unsynced.is_empty() {
            self.edition = new_edition();
        }
        self.durable_len = self.len;
        self.unsynced.clear();
    }

    /// Returns a number that changes with the durable contents, or 0 if there never were any.
    pub(super) fn edition(&self) -> u64 {
        self.edition
    }

    /// Simulates a failed sync. Like a kernel, marks the dirty pages clean without writing them.
    pub(super) fn fail_sync(&mut self) {
        for (number, versions) in std::mem::take(&mut self.unsynced) {
            self.lost.insert(number, versions[0].clone());
        }
    }

    /// Silently corrupts a stored byte.
    pub(super) fn flip(&mut self, offset: u64, mask: u8) {
        let (number, index, _) = locate(offset, 1);
        let sector = self.sectors.entry(number).or_insert_with(zeros);
        Arc::make_mut(sector)[index] ^= mask;
        self.edition = new_edition();
    }

    pub(super) fn make_unreadable(&mut self, offset: u64) {
        self.unreadable.insert(offset / SECTOR_BYTES);
        self.edition = new_edition();
    }

    pub(super) fn is_readable(&self, offset: u64, bytes: usize) -> bool {
        let sectors = offset / SECTOR_BYTES..(offset + bytes as u64).div_ceil(SECTOR_BYTES);
        self.unreadable.range(sectors).next().is_none()
    }

    /// Returns a possible state of the file after a power loss.
    pub(super) fn crash(&self, rng: &mut Rng) -> Inode {
        let mut sectors = self.sectors.clone();
        for (&number, durable) in &self.lost {
            put(&mut sectors, number, durable.clone());
        }
        // Keep none, all or a random subset of the writes. For a file with many sectors, random
        // subsets alone would almost never cover the first two cases.
        let mode = rng.below(4);
        let keep_len = match mode {
            0 => false,
            1 => true,
            _ => rng.next_bool(),
        };
        for (&number, versions) in &self.unsynced {
            let newest = versions.len();
            let choice = match mode {
                0 => 0,
                1 => newest,
                _ => rng.below(newest + 1),
            };
            if choice < newest {
                put(&mut sectors, number, versions[choice].clone());
            }
        }
        self.durable(sectors, if keep_len { self.len } else { self.durable_len })
    }

    /// Returns the file without any of its unsynced changes.
    pub(super) fn synced(&self) -> Inode {
        let mut sectors = self.sectors.clone();
        for (&number, versions) in &self.unsynced {
            put(&mut sectors, number, versions[0].clone());
        }
        for (&number, durable) in &self.lost {
            put(&mut sectors, number, durable.clone());
        }
        self.durable(sectors, self.durable_len)
    }

    /// Returns a fully synced file that consists of the first `len` bytes of `sectors`.
    fn durable(&self, sectors: BTreeMap<u64, Sector>, len: u64) -> Inode {
        let mut inode = Inode {
            len: u64::MAX,
            sectors,
            ..Inode::default()
        };
        inode.set_len(len);
        inode.unreadable.clone_from(&self.unreadable);
        inode.sync();
        inode
    }

    fn edit_sector(&mut self, number: u64, edit: impl FnOnce(&mut [u8])) {
        self.unreadable.remove(&number);
        let old = self.sectors.get(&number).cloned();
        let mut new = old.clone().unwrap_or_else(zeros);
        edit(Arc::make_mut(&mut new).as_mut_slice());
        let new = new.iter().any(|&byte| byte != 0).then_some(new);
        if new.is_none() && old.is_none() && !self.unsynced.contains_key(&number) {
            return;
        }
        let lost = self.lost.remove(&number);
        let versions = self.unsynced.entry(number).or_default();
        if versions.is_empty() {
            versions.push(lost.unwrap_or(old));
        } else if versions.len() < VERSIONS_MAX {
            versions.push(old);
        }
        put(&mut self.sectors, number, new);
    }
}

/// Returns the sector that contains `offset`, the offset within it, and how many of the `wanted`
/// bytes it holds.
fn locate(offset: u64, wanted: usize) -> (u64, usize, usize) {
    let start = (offset % SECTOR_BYTES) as usize;
    (
        offset / SECTOR_BYTES,
        start,
        wanted.min(SECTOR_BYTES as usize - start),
    )
}

fn put(sectors: &mut BTreeMap<u64, Sector>, number: u64, sector: Option<Sector>) {
    match sector {
        Some(sector) => sectors.insert(number, sector),
        None => sectors.remove(&number),
    };
}

fn new_edition() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    LAST.fetch_add(1, Ordering::Relaxed) + 1
}

fn zeros() -> Sector {
    Arc::new([0; SECTOR_BYTES as usize])
}
