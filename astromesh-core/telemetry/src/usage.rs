//! Who has used how much of the models of this node. Only the node beside a server counts, so the sum over all nodes is right without any
//! agreement between them.

mod file;
mod last_days;
mod periods;

pub use self::file::UsageFile;

use self::last_days::LastDays;
use self::periods::{Key, OTHERS, Periods, Row};
use astromesh_core::api::{NodeUsage, UsageRow};
use astromesh_core::clock;
use astromesh_core::deletion::tombstones::Tombstones;
use astromesh_core::identity::client_name::ClientName;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How many days can be read, today included: 13 months.
pub const MAX_DAYS: u32 = 400;

/// How many days can be read without the rows of months.
const SINGLE_DAYS: u32 = 31;

/// How many different days have rows of their own, and how many months. A wrong clock adds some that never were: up to half of them
/// may be such.
const KEPT_DAYS: usize = 2 * SINGLE_DAYS as usize;
const KEPT_MONTHS: usize = 2 * 13;

/// How many rows are kept. Each takes some 200 bytes.
const MAX_ROWS: usize = 40_000;
const MAX_ROWS_OF_MONTHS: usize = 20_000;

/// Some servers accept any name of a model.
const MAX_MODEL_BYTES: usize = 128;

/// What clients have used on this node, for each day or month, and each model.
#[derive(Debug)]
pub struct UsageTable {
    rows: Mutex<Rows>,
}

#[derive(Debug)]
struct Rows {
    since: Timestamp,
    days: Periods,
    /// What was counted on days that have no rows any more.
    months: Periods,
    /// Of the other nodes that serve models.
    last_days: LastDays,
    /// The clients whose rows were deleted.
    deleted: Tombstones,
}

/// A request to a model. It is counted when this is dropped, if a server has answered.
#[derive(Debug)]
pub struct ModelUse {
    /// The client that sent the request.
    pub client: ClientName,
    table: Arc<UsageTable>,
    key: Key,
    /// When a server got it.
    began: Option<Instant>,
    answered: Option<AnswerTokens>,
    watcher: Option<Watcher>,
    is_rest: bool,
}

/// What a server reports of an answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AnswerTokens {
    /// The tokens of the prompt, or 0 if it does not report them.
    pub prompt: u64,
    /// The tokens of the answer.
    pub completion: u64,
}

struct Watcher(Box<dyn FnOnce(Duration, AnswerTokens) + Send>);

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Watcher")
    }
}

impl Default for UsageTable {
    fn default() -> Self {
        let rows = Rows {
            since: clock::timestamp(),
            days: Periods::default(),
            months: Periods::default(),
            last_days: LastDays::default(),
            deleted: Tombstones::default(),
        };
        Self {
            rows: Mutex::new(rows),
        }
    }
}

impl UsageTable {
    /// A request of `client` to `model` has come.
    pub fn begin(self: &Arc<Self>, client: ClientName, model: &str) -> ModelUse {
        self.begin_on(today(), client, model)
    }

    fn begin_on(self: &Arc<Self>, today: Date, client: ClientName, model: &str) -> ModelUse {
        let model = match model.len() {
            0..=MAX_MODEL_BYTES => model,
            _ => OTHERS,
        };
        let mut rows = self.rows.lock();
        rows.make_room(today);
        let key = rows
            .days
            .key((today, client.clone(), model.into()), MAX_ROWS);
        rows.days.row(key.clone()).queued += 1;
        rows.add_old_days_to_months();
        ModelUse {
            client,
            table: Arc::clone(self),
            key,
            began: None,
            answered: None,
            watcher: None,
            is_rest: false,
        }
    }

    /// What was used today and on the `days - 1` days before. Many days may begin with a whole month.
    pub fn read(&self, days: u32) -> NodeUsage {
        self.read_on(today(), days)
    }

    fn read_on(&self, today: Date, days: u32) -> NodeUsage {
        let first = first_day(today, days);
        let rows = self.rows.lock();
        let months = rows.months.between(first.first_of_month(), today);
        let months = months.filter(|_| days > SINGLE_DAYS);
        rows.list(months, rows.days.between(first, today))
    }

    /// Remembers another node that serves models. It may be off when somebody asks.
    pub fn remember_node(&self, name: &str, is_in_mesh: bool) {
        let last_days = &mut self.rows.lock().last_days;
        last_days.remember(name, is_in_mesh, today());
    }

    /// The other nodes that were in the mesh today or on the `days - 1` days before, but not later.
    pub fn recent_nodes(&self, days: u32) -> Vec<String> {
        let (today, rows) = (today(), self.rows.lock());
        let nodes = rows.last_days.between(first_day(today, days), today);
        nodes.map(str::to_owned).collect()
    }

    /// Deletes what the clients with these tombstones have used, once for each tombstone. Returns how many requests that were.
    pub fn delete(&self, tombstones: Tombstones) -> u64 {
        let mut rows = self.rows.lock();
        let new = rows.deleted.merge(tombstones.of_clients());
        if new.is_empty() {
            return 0;
        }
        let is_deleted = |client: &ClientName| new.deletes_requests_of(client);
        rows.days.delete(is_deleted) + rows.months.delete(is_deleted)
    }

    /// Counts what the client `from` has used so far for the client `to`.
    pub fn rename(&self, from: &ClientName, to: &ClientName) {
        let mut rows = self.rows.lock();
        rows.days.rename(from, to);
        rows.months.rename(from, to);
    }

    /// The clients whose rows were deleted.
    pub fn deleted(&self) -> Tombstones {
        self.rows.lock().deleted.clone()
    }
}

/// The present day in the time zone of the system, if the clock is right.
fn today() -> Date {
    clock::timestamp()
        .to_zoned_datetime(TimeZone::system())
        .date()
}

/// The first of so many days that end with `today`.
fn first_day(today: Date, days: u32) -> Date {
    today.saturating_sub(i64::from(days.clamp(1, MAX_DAYS) - 1).days())
}

impl Rows {
    /// In a full table, days before the last 31 become part of their months, so that today's requests keep their names.
    fn make_room(&mut self, today: Date) {
        // By a wrong clock all days look old, so their number counts too.
        while self.days.rows.len() >= MAX_ROWS && self.days.len() > SINGLE_DAYS as usize {
            let recent = first_day(today, SINGLE_DAYS)..=today;
            let rows = self.days.remove_first(|day| !recent.contains(day));
            self.add_to_months(rows);
        }
    }

    fn add_to_months(&mut self, days: Vec<(Key, Row)>) {
        for ((day, client, model), row) in days {
            if row.has_use() {
                let key = (day.first_of_month(), client, model);
                if self.months.rows.len() >= MAX_ROWS_OF_MONTHS
                    && !self.months.rows.contains_key(&key)
                {
                    self.months.drop_names_before(key.0);
                }
                let key = self.months.key(key, MAX_ROWS_OF_MONTHS);
                self.months.row(key).add(&row);
            }
        }
    }

    fn add_old_days_to_months(&mut self) {
        while self.days.len() > KEPT_DAYS {
            let rows = self.days.remove_first(|_| true);
            self.add_to_months(rows);
        }
        while self.months.len() > KEPT_MONTHS {
            self.months.remove_first(|_| true);
        }
    }

    /// These rows of months and of days, as other programs read them.
    fn list<'a>(
        &self,
        months: impl Iterator<Item = (&'a Key, &'a Row)>,
        days: impl Iterator<Item = (&'a Key, &'a Row)>,
    ) -> NodeUsage {
        let months = months.map(|row| (true, row));
        let rows = months.chain(days.map(|row| (false, row)));
        let rows = rows.map(|(month, ((day, client, model), row))| UsageRow {
            day: day.to_string(),
            month,
            client: client.to_string(),
            model: model.to_string(),
            requests: row.requests,
            prompt_tokens: row.prompt_tokens,
            completion_tokens: row.completion_tokens,
            server_seconds: row.time.as_secs_f64(),
            running: row.running,
            queued: row.queued,
        });
        NodeUsage {
            since: self.since.as_millisecond() as f64 / 1_000.0,
            rows: rows.collect(),
            ..NodeUsage::default()
        }
    }
}

impl ModelUse {
    /// A server gets the request now. Earlier ones have not answered.
    pub fn begin(&mut self) {
        if self.began.replace(Instant::now()).is_none()
            && let Some(row) = self.table.rows.lock().days.rows.get_mut(&self.key)
        {
            row.queued = row.queued.saturating_sub(1);
            row.running += 1;
        }
    }

    /// It asks for the rest of an answer. Its tokens and its time count, but the request is counted where the answer began.
    pub fn mark_as_rest(&mut self) {
        self.is_rest = true;
    }

    /// `answered` is called with the time and the tokens of the answer, when that has ended.
    pub fn on_answer(&mut self, answered: impl FnOnce(Duration, AnswerTokens) + Send + 'static) {
        self.watcher = Some(Watcher(Box::new(answered)));
    }

    /// The server has answered, and has reported so many tokens.
    pub fn answered(&mut self, prompt: u64, completion: u64) {
        self.answered = Some(AnswerTokens { prompt, completion });
    }
}

impl Drop for ModelUse {
    fn drop(&mut self) {
        let time = self.began.map_or(Duration::ZERO, |began| began.elapsed());
        if let (Some(tokens), Some(Watcher(answered))) = (self.answered, self.watcher.take()) {
            answered(time, tokens);
        }
        let days = &mut self.table.rows.lock().days;
        let row = days.row(self.key.clone());
        // The row is new if the earlier one was added to its month meanwhile.
        let active = match self.began {
            Some(_) => &mut row.running,
            None => &mut row.queued,
        };
        *active = active.saturating_sub(1);
        if let Some(tokens) = self.answered {
            row.add(&Row {
                requests: u64::from(!self.is_rest),
                prompt_tokens: tokens.prompt,
                completion_tokens: tokens.completion,
                time,
                ..Row::default()
            });
        } else if *row == Row::default() {
            days.rows.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A table that goes on with `earlier`, as after a restart.
    fn restart(earlier: &UsageTable) -> Arc<UsageTable> {
        let table = Arc::<UsageTable>::default();
        table.restore(earlier.saved());
        table
    }

    pub(super) fn ask(table: &Arc<UsageTable>, client: &str, model: &str, tokens: u64) {
        let mut request = table.begin(client.into(), model);
        request.begin();
        request.answered(tokens, 1);
    }

    #[test]
    fn present_requests_are_queued_until_a_server_gets_them() {
        let table = Arc::<UsageTable>::default();
        let now = || {
            let rows = table.read(1).rows;
            rows.iter()
                .map(|row| (row.running, row.queued))
                .collect::<Vec<_>>()
        };
        let [mut one, two] = [(); 2].map(|()| table.begin("ana".into(), "m"));
        assert_eq!(now(), [(0, 2)]);
        one.begin();
        one.begin();
        assert_eq!(now(), [(1, 1)]);
        drop((one, two));
        assert_eq!(now(), [], "neither was answered");
    }

    /// A computer without a battery for its clock begins each day at any time, until it gets the time from the network.
    #[test]
    fn a_wrong_clock_deletes_nothing() {
        let mut table = Arc::<UsageTable>::default();
        let day = |text: &str| text.parse::<Date>().expect("a day");
        let (first, in_the_past, in_the_future) =
            (day("2026-12-01"), day("1970-01-01"), day("2035-12-20"));
        let use_on = |table: &Arc<UsageTable>, day| {
            let mut request = table.begin_on(day, "ana".into(), "m");
            request.begin();
            request.answered(1, 1);
        };
        for number in 0..3 * i64::from(SINGLE_DAYS) {
            table = restart(&table);
            let wrong = match number % 2 {
                0 => in_the_past,
                _ => in_the_future,
            };
            use_on(&table, wrong + number.days());
            let today = first + number.days();
            use_on(&table, today);

            let kept = (number + 1 - i64::from(SINGLE_DAYS)).max(0)..=number;
            let days: Vec<String> = kept
                .map(|number| (first + number.days()).to_string())
                .collect();
            let rows = table.read_on(today, SINGLE_DAYS).rows;
            let read: Vec<&str> = rows.iter().map(|row| row.day.as_str()).collect();
            assert_eq!(read, days);
            assert_eq!(
                table.read_on(today, 1).rows.len(),
                1,
                "the future is not today"
            );
            let rows = table.read_on(today, MAX_DAYS).rows;
            let requests: u64 = rows.iter().map(|row| row.requests).sum();
            assert_eq!(requests, number as u64 + 1, "old days are in their months");
            assert!(table.rows.lock().days.rows.len() <= KEPT_DAYS);
        }
    }

    #[test]
    fn a_request_counts_also_if_its_day_has_become_old() {
        let (table, first) = (Arc::<UsageTable>::default(), Date::constant(2026, 1, 1));
        let mut slow = table.begin_on(first, "ana".into(), "m");
        slow.begin();
        slow.answered(1, 1);
        let days = KEPT_DAYS as i64;
        for number in 1..=days {
            let mut request = table.begin_on(first + number.days(), "ana".into(), "m");
            request.answered(1, 1);
        }
        drop(slow);
        let rows = table.read_on(first + days.days(), MAX_DAYS).rows;
        let requests: u64 = rows.iter().map(|row| row.requests).sum();
        assert_eq!(requests, KEPT_DAYS as u64 + 1);
        assert!(rows.iter().all(|row| row.running + row.queued == 0));
    }

    #[test]
    fn old_days_become_months_and_old_months_are_deleted() {
        let used = Arc::<UsageTable>::default();
        let first: Date = "2026-01-01".parse().expect("a day");
        let last = first + (3 * 365).days();
        let mut today = first;
        while today <= last {
            for model in ["m", "n"] {
                let mut request = used.begin_on(today, "ana".into(), model);
                request.begin();
                request.answered(2, 1);
            }
            today += 1.day();
        }
        let used = restart(&used);
        let rows = used.read_on(last, MAX_DAYS).rows;
        let (months, days): (Vec<_>, Vec<_>) = rows.iter().partition(|row| row.month);
        assert_eq!(days.len(), 2 * KEPT_DAYS);
        // The row of a month has its first day.
        assert_eq!((&*months[0].day, months[0].requests), ("2027-11-01", 30));
        assert_eq!((&*months[1].model, months[1].prompt_tokens), ("n", 60));
        let requests: u64 = rows.iter().map(|row| row.requests).sum();
        assert_eq!(requests, 2 * (30 + 31 + 366), "from November 2027");
        assert_eq!(used.read_on(last, SINGLE_DAYS).rows.len(), 2 * 31);
        assert!(used.rows.lock().months.len() <= KEPT_MONTHS);
    }

    #[test]
    fn a_full_table_keeps_the_latest_names_and_all_totals() {
        const DAILY: usize = 1_290;
        let (table, first) = (Arc::<UsageTable>::default(), Date::constant(2026, 1, 1));
        // New names on each day also fill the rows of months, with the first day of February.
        let days: Vec<_> = (15..63).map(|number| first + number.days()).collect();
        for (number, day) in days.iter().enumerate() {
            if number == 30 {
                let wrong = Date::constant(1970, 1, 1);
                table.begin_on(wrong, "ana".into(), "m").answered(1, 1);
            }
            for model in 0..DAILY {
                table
                    .begin_on(*day, "ana".into(), &format!("{number}-{model}"))
                    .answered(1, 1);
            }
        }
        let rows = table.read_on(days[days.len() - 1], MAX_DAYS).rows;
        let requests: u64 = rows.iter().map(|row| row.requests).sum();
        assert_eq!(requests as usize, days.len() * DAILY);
        let named = |month: bool| {
            rows.iter()
                .filter(|row| row.month == month && row.client == "ana")
                .count()
        };
        assert_eq!((named(false), named(true)), (31 * DAILY, DAILY));
    }

    #[test]
    fn names_do_not_fill_the_memory() {
        let table = Arc::<UsageTable>::default();
        for number in 0..=MAX_ROWS + 1 {
            ask(&table, "ana", &number.to_string(), 1);
        }
        ask(&table, "ana", &"m".repeat(MAX_MODEL_BYTES + 1), 1);
        let rows = table.read(1).rows;
        assert_eq!(rows.len(), MAX_ROWS + 1);
        let others = rows.iter().find(|row| row.client == OTHERS);
        assert_eq!(others.map(|row| row.requests), Some(3));
    }
}
