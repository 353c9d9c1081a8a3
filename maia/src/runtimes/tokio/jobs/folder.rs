//! The jobs on the disk of this member. Each file begins with a line of JSON, and members send each other the same bytes:
//!
//! - `ID.job`: its terms, and what it was given.
//! - `ID.result`: the id of the result, and what the job has returned.
//! - `ID.attempt`: the process that runs the job, and the crashes so far. It stays on this member.
//! - `member.json`: the lasting identity of this member, and the process that uses the folder.

use crate::jobs::{Attempts, KeeperId, ListId, ListState, ResultId, Results, RunId, Terms};
use crate::store::{Disk, if_exists};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

const MEMBER: &str = "member.json";

/// A file of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Job,
    Result,
    Attempt,
}

/// A job on the disk, and the attempts at it if it has no result.
pub(super) type StoredJob = (ListId, ListState, Option<Attempts>);

#[derive(Debug, Deserialize, Serialize)]
struct Owner {
    keeper: KeeperId,
    run: RunId,
}

/// The folder of this member. The caller changes the files of one job one after the other.
#[derive(Debug)]
pub(super) struct Folder {
    disk: Disk,
    path: PathBuf,
}

impl Folder {
    /// Opens the folder for the process `run`, and returns who this member is: `new` if the folder is new. An earlier process that still
    /// uses the folder stops.
    pub(super) fn open(
        disk: Disk,
        path: PathBuf,
        run: RunId,
        new: KeeperId,
    ) -> io::Result<(Self, KeeperId)> {
        let folder = Self { disk, path };
        folder.disk.create_folder(&folder.path)?;
        let owner = match if_exists(folder.disk.read(&folder.path.join(MEMBER)))? {
            Some(owner) => serde_json::from_slice::<Owner>(&owner)?.keeper,
            None => {
                folder.disk.sync_folder_of(&folder.path)?;
                new
            }
        };
        folder.set_owner(owner, run)?;
        Ok((folder, owner))
    }

    /// Stores the id of this member, and the process that uses the folder.
    pub(super) fn set_owner(&self, keeper: KeeperId, run: RunId) -> io::Result<()> {
        let owner = serde_json::to_vec(&Owner { keeper, run })?;
        self.disk.replace(&self.path.join(MEMBER), &owner)
    }

    /// Whether no later process uses the folder.
    pub(super) fn belongs_to(&self, run: RunId) -> bool {
        let owner = self.disk.read(&self.path.join(MEMBER)).ok();
        let owner = owner.and_then(|owner| serde_json::from_slice::<Owner>(&owner).ok());
        owner.is_none_or(|owner| owner.run == run)
    }

    /// Reads all jobs, and removes the files that an earlier process has not finished writing or removing.
    pub(super) fn read_all(&self) -> io::Result<Vec<StoredJob>> {
        let names = BTreeSet::from_iter(self.disk.list(&self.path)?);
        let mut jobs = Vec::new();
        for name in &names {
            let (digits, ending) = name.split_once('.').unwrap_or_default();
            let id = u128::from_str_radix(digits, 16).ok().map(ListId);
            let Some(id) = id.filter(|_| digits.len() == 32) else {
                continue;
            };
            let has = |kind| names.contains(&name_of(id, kind));
            match ending {
                "job" => jobs.extend(self.read_job(id, has(Kind::Result))?),
                "result" | "attempt" if has(Kind::Job) => {}
                "result" | "attempt" | "job.new" | "result.new" => {
                    self.disk.remove(&self.path.join(name))?;
                }
                _ => {}
            }
        }
        Ok(jobs)
    }

    /// `None` if its file is damaged. Other members may have it.
    fn read_job(&self, id: ListId, has_result: bool) -> io::Result<Option<StoredJob>> {
        let Some(terms) = self.read_head(&self.path_of(id, Kind::Job))? else {
            return Ok(None);
        };
        let (mut results, mut attempts) = (Results::default(), None);
        let result = has_result.then(|| self.read_head(&self.path_of(id, Kind::Result)));
        match result.transpose()?.flatten() {
            Some(result) => drop(results.add(0, result)),
            None => attempts = self.read_head(&self.path_of(id, Kind::Attempt))?,
        }
        let state = ListState {
            terms,
            end: None,
            results,
        };
        Ok(Some((id, state, attempts)))
    }

    /// Reads the first line of a file. `None` if the file is missing or damaged.
    fn read_head<T: DeserializeOwned>(&self, path: &Path) -> io::Result<Option<T>> {
        let Some(file) = if_exists(self.disk.open(path))? else {
            return Ok(None);
        };
        let mut head = Vec::new();
        BufReader::new(file).read_until(b'\n', &mut head)?;
        Ok(serde_json::from_slice(&head).ok())
    }

    /// Stores the attempts at a job. They need only outlive the process, so they are not synced: that would slow down each job.
    pub(super) fn store_attempts(&self, id: ListId, attempts: &Attempts) -> io::Result<()> {
        let path = self.path_of(id, Kind::Attempt);
        if attempts.is_empty() {
            return self.disk.remove(&path).map(drop);
        }
        // Only the first line is read.
        self.disk.overwrite(&path, &join(attempts, &[])?)
    }

    /// Stores a new job. After an error, the next process does not find it.
    pub(super) fn store_job(&self, id: ListId, terms: &Terms, job: &[u8]) -> io::Result<()> {
        let path = self.path_of(id, Kind::Job);
        let stored = self.disk.replace(&path, &join(terms, job)?);
        stored.inspect_err(|_| drop(self.disk.remove(&path)))
    }

    /// Stores a result, unless this member has a better one.
    pub(super) fn store_result(&self, id: ListId, new: ResultId, output: &[u8]) -> io::Result<()> {
        let path = self.path_of(id, Kind::Result);
        if (self.read_head(&path)?).is_some_and(|old: ResultId| old <= new) {
            // The call that has written it may have failed at this last step.
            return self.disk.sync_folder_of(&path);
        }
        self.disk.replace(&path, &join(&new, output)?)
    }

    pub(super) fn read(&self, id: ListId, kind: Kind) -> io::Result<Vec<u8>> {
        self.disk.read(&self.path_of(id, kind))
    }

    /// Removes a job and its result.
    pub(super) fn remove(&self, id: ListId) -> io::Result<()> {
        for kind in [Kind::Job, Kind::Result, Kind::Attempt] {
            self.disk.remove(&self.path_of(id, kind))?;
        }
        Ok(())
    }

    fn path_of(&self, id: ListId, kind: Kind) -> PathBuf {
        self.path.join(name_of(id, kind))
    }
}

fn name_of(id: ListId, kind: Kind) -> String {
    let ending = match kind {
        Kind::Job => "job",
        Kind::Result => "result",
        Kind::Attempt => "attempt",
    };
    format!("{:032x}.{ending}", id.0)
}

/// The bytes of a file.
fn join(head: &impl Serialize, body: &[u8]) -> io::Result<Vec<u8>> {
    let mut bytes = serde_json::to_vec(head)?;
    bytes.push(b'\n');
    bytes.extend_from_slice(body);
    Ok(bytes)
}

/// The first line of a file, and the rest.
pub(super) fn split<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<(T, &[u8])> {
    let end = bytes.iter().position(|byte| *byte == b'\n');
    let (head, body) = bytes.split_at(end.ok_or(io::ErrorKind::InvalidData)?);
    Ok((serde_json::from_slice(head)?, &body[1..]))
}
