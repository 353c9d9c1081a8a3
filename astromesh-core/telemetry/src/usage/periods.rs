//! Rows for each day or each month, with the order in which these periods were first counted.

use astromesh_core::identity::client_name::ClientName;
use jiff::civil::Date;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The client and the model of a row that stands for all without one.
pub(super) const OTHERS: &str = "(others)";

/// What one client has used of one model in a period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) requests: u64,
    pub(super) prompt_tokens: u64,
    pub(super) completion_tokens: u64,
    pub(super) time: Duration,
    /// The present requests.
    pub(super) running: u32,
    pub(super) queued: u32,
}

impl Row {
    /// Whether a server has answered a request of the row, or only the rest of one.
    pub(super) fn has_use(&self) -> bool {
        self.requests > 0 || !self.time.is_zero()
    }

    /// Adds the answered requests of another row.
    pub(super) fn add(&mut self, other: &Self) {
        let add = |own: &mut u64, more| *own = own.saturating_add(more);
        add(&mut self.requests, other.requests);
        add(&mut self.prompt_tokens, other.prompt_tokens);
        add(&mut self.completion_tokens, other.completion_tokens);
        self.time = self.time.saturating_add(other.time);
    }
}

/// The first day of a period, a client, and the name of a model.
pub(super) type Key = (Date, ClientName, Arc<str>);

#[derive(Debug, Default)]
pub(super) struct Periods {
    pub(super) rows: BTreeMap<Key, Row>,
    /// The first days of the periods. No clock can change their order.
    order: VecDeque<Date>,
}

impl Periods {
    /// How many different periods there are.
    pub(super) fn len(&self) -> usize {
        self.order.len()
    }

    /// The key under which a client and a model are counted: their own, as long as there are fewer rows than `max_rows`.
    pub(super) fn key(&self, key: Key, max_rows: usize) -> Key {
        match self.rows.len() < max_rows || self.rows.contains_key(&key) {
            true => key,
            false => (key.0, OTHERS.into(), OTHERS.into()),
        }
    }

    /// The row with this key, which may be new.
    pub(super) fn row(&mut self, key: Key) -> &mut Row {
        if !self.order.contains(&key.0) {
            self.order.push_back(key.0);
        }
        self.rows.entry(key).or_default()
    }

    /// Adds the rows of periods that were counted before these.
    pub(super) fn prepend(&mut self, earlier: Self) {
        let later = std::mem::replace(self, earlier);
        for (key, row) in later.in_order() {
            let sum = self.row(key.clone());
            sum.add(row);
            (sum.running, sum.queued) = (row.running, row.queued);
        }
    }

    /// Removes the period that was counted first, among those that `is_old` accepts. Returns its rows.
    pub(super) fn remove_first(&mut self, is_old: impl Fn(&Date) -> bool) -> Vec<(Key, Row)> {
        let place = self.order.iter().position(is_old);
        let first = place.and_then(|place| self.order.remove(place));
        let removed = self.rows.extract_if(.., |(day, ..), _| Some(*day) == first);
        removed.collect()
    }

    /// Keeps only the total of the first period with several rows, if that was counted before the period `present`.
    pub(super) fn drop_names_before(&mut self, present: Date) {
        let mut earlier = self.order.iter().copied().take_while(|day| *day != present);
        let Some(first) = earlier.find(|day| self.between(*day, *day).nth(1).is_some()) else {
            return;
        };
        let mut total = Row::default();
        for (_, row) in self.rows.extract_if(.., |(day, ..), _| *day == first) {
            total.add(&row);
        }
        self.rows
            .insert((first, OTHERS.into(), OTHERS.into()), total);
    }

    /// Deletes the rows of these clients. Returns how many requests they had.
    pub(super) fn delete(&mut self, is_deleted: impl Fn(&ClientName) -> bool) -> u64 {
        let deleted = self
            .rows
            .extract_if(.., |(_, client, _), _| is_deleted(client));
        deleted.map(|(_, row)| row.requests).sum()
    }

    /// Adds the answered requests of one client to another one. The present requests end under the name with which they began.
    pub(super) fn rename(&mut self, from: &ClientName, to: &ClientName) {
        let rows = self.rows.extract_if(.., |(_, client, _), _| client == from);
        for ((day, client, model), row) in rows.collect::<Vec<_>>() {
            if row.has_use() {
                self.row((day, to.clone(), Arc::clone(&model))).add(&row);
            }
            if row.running > 0 || row.queued > 0 {
                let present = self.row((day, client, model));
                (present.running, present.queued) = (row.running, row.queued);
            }
        }
    }

    /// The rows of the periods that begin from the day `first` to the day `last`.
    pub(super) fn between(&self, first: Date, last: Date) -> impl Iterator<Item = (&Key, &Row)> {
        let rows = self.rows.range((first, ClientName::default(), "".into())..);
        rows.take_while(move |((day, ..), _)| *day <= last)
    }

    /// All rows. The period that was counted first is the first one.
    pub(super) fn in_order(&self) -> impl Iterator<Item = (&Key, &Row)> {
        let days = self.order.iter();
        days.flat_map(|day| self.between(*day, *day))
    }
}
