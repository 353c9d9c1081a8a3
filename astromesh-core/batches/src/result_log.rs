//! The file with the results of a list: a [`StoredResult`] on each line, in the order in which they came. It is rewritten if a client
//! deletes the output file or the error file.

use crate::json_text::{on_one_line, read_object};
use astromesh_core::json_object::raw;
use maia::jobs::{ResultId, Results};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};

/// The output of a result whose file a client has deleted.
const ERASED: &str = "null";

/// A result of a line, as the disk has it and as nodes exchange it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct StoredResult {
    pub(crate) line: u32,
    pub(crate) id: ResultId,
    /// When it came, in unix seconds.
    pub(crate) at: u64,
    /// A line of the client's output file.
    pub(crate) output: Box<RawValue>,
}

impl StoredResult {
    /// Writes its line, and returns the length.
    pub(crate) fn write(&self, file: &mut impl Write) -> io::Result<u64> {
        let mut line = serde_json::to_vec(self)?;
        line.push(b'\n');
        file.write_all(&line)?;
        Ok(line.len() as u64)
    }
}

/// Where the results of a list are.
#[derive(Debug, Default)]
pub(crate) struct ResultIndex {
    pub(crate) results: Results,
    /// The results that stay, by their lines.
    places: BTreeMap<u32, ResultPlace>,
    /// The length of the file without an unfinished last line.
    pub(crate) length: u64,
    /// When the last result came.
    pub(crate) last_at: u64,
    /// Whether the file has the text of an answer, and that of a failure.
    has_texts: [bool; 2],
}

/// Where a result is in the file.
#[derive(Debug)]
struct ResultPlace {
    start: u64,
    /// The length of its line in the output file.
    output_bytes: u32,
    is_failure: bool,
}

impl ResultIndex {
    /// Reads the whole file. An unfinished last line is ignored, and replaced by the next result.
    pub(crate) fn read(&mut self, mut file: impl BufRead) -> io::Result<()> {
        while let Some((result, length)) = next_result(&mut file)? {
            self.add(&result, length);
        }
        Ok(())
    }

    /// The file has got another result.
    pub(crate) fn add(&mut self, result: &StoredResult, length: u64) {
        if self.results.add(result.line, result.id) {
            let output_bytes = result.output.get().len() + 1;
            let place = ResultPlace {
                start: self.length,
                output_bytes: u32::try_from(output_bytes).unwrap_or(u32::MAX),
                is_failure: result.id.is_failure,
            };
            self.places.insert(result.line, place);
        }
        self.has_texts[usize::from(result.id.is_failure)] |= result.output.get() != ERASED;
        self.length += length;
        self.last_at = self.last_at.max(result.at);
    }

    /// Whether each of so many lines has a result.
    pub(crate) fn is_complete(&self, lines: u32) -> bool {
        let (good, failed) = self.results.count(lines);
        good + failed >= lines
    }

    /// Whether the file has the text of a failure, or of another result.
    pub(crate) fn has_texts(&self, are_failures: bool) -> bool {
        self.has_texts[usize::from(are_failures)]
    }

    /// Where the results of these lines are. Lines without one are left out.
    pub(crate) fn places(&self, lines: impl Iterator<Item = u32>) -> Vec<u64> {
        let places = lines.filter_map(|line| self.places.get(&line));
        places.map(|place| place.start).collect()
    }

    /// The places of all failures, or of all other results, in the order of the lines.
    pub(crate) fn places_of(&self, are_failures: bool) -> Vec<u64> {
        let places = self.places.values();
        let places = places.filter(|place| place.is_failure == are_failures);
        places.map(|place| place.start).collect()
    }

    /// How many bytes the client gets of them.
    pub(crate) fn output_bytes(&self, are_failures: bool) -> u64 {
        let places = self.places.values();
        let places = places.filter(|place| place.is_failure == are_failures);
        places.map(|place| u64::from(place.output_bytes)).sum()
    }
}

/// Copies a file without the texts of the failures, or of the others, and returns the index of the copy.
pub(crate) fn copy_without(
    mut file: impl BufRead,
    copy: &mut impl Write,
    are_failures: bool,
) -> io::Result<ResultIndex> {
    let mut index = ResultIndex::default();
    while let Some((mut result, _)) = next_result(&mut file)? {
        if result.id.is_failure == are_failures {
            result.output = raw(&());
        }
        index.add(&result, result.write(copy)?);
    }
    Ok(index)
}

/// Reads the result at a place of the file.
pub(crate) fn read_result(
    file: &mut (impl BufRead + Seek),
    place: u64,
) -> io::Result<StoredResult> {
    file.seek(SeekFrom::Start(place))?;
    let (result, _) = next_result(file)?.ok_or(io::ErrorKind::InvalidData)?;
    Ok(result)
}

/// Reads a result and its length in the file. `None` at the end of the file, or if the result was not written completely.
fn next_result(file: &mut impl BufRead) -> io::Result<Option<(StoredResult, u64)>> {
    let mut text = Vec::new();
    read_object(file, &mut text)?;
    let result = serde_json::from_slice::<StoredResult>(&text).ok();
    let result = result.filter(|_| text.ends_with(b"\n"));
    Ok(result.map(|mut result| {
        result.output = on_one_line(result.output);
        (result, text.len() as u64)
    }))
}

/// Where each line of a file begins. Empty ones do not count.
pub(crate) fn line_starts(file: impl Read) -> io::Result<Vec<u64>> {
    let (mut file, mut starts) = (BufReader::with_capacity(1 << 18, file), Vec::new());
    let (mut place, mut line) = (0, Vec::new());
    loop {
        line.clear();
        let length = file.read_until(b'\n', &mut line)?;
        if length == 0 {
            return Ok(starts);
        }
        if !line.trim_ascii().is_empty() {
            starts.push(place);
        }
        place += length as u64;
    }
}
