//! The errors of real servers. A row in `known_errors.txt` adds one to all tests that go through them.

/// One error of a server.
#[derive(Clone, Copy, Debug)]
pub struct KnownError {
    /// Its `ErrorSubject`, as `Debug` prints that.
    pub subject: &'static str,
    pub server: &'static str,
    pub status: u16,
    pub body: &'static str,
}

impl KnownError {
    pub fn all() -> impl Iterator<Item = Self> {
        let lines = include_str!("known_errors.txt").lines();
        let rows = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        rows.map(|row| {
            let cells: Vec<_> = row.splitn(4, " | ").collect();
            Self {
                subject: cells[0],
                server: cells[1],
                status: cells[2].parse().unwrap(),
                body: cells[3],
            }
        })
    }

    /// The first error that contains `words`.
    pub fn with(words: &str) -> Self {
        Self::all().find(|it| it.body.contains(words)).unwrap()
    }

    /// Whether a healthy server sends it because of one request.
    pub fn is_about_request(self) -> bool {
        let subjects = ["Blocked", "Conversation", "Request", "Size"];
        subjects.iter().any(|it| self.subject.starts_with(it))
            && matches!(self.status, 400 | 403 | 413 | 422 | 500)
    }

    /// The same error as an event. `None` if no client would take its body for an error there.
    pub fn event(self) -> Option<String> {
        let body: serde_json::Value = serde_json::from_str(self.body).ok()?;
        body.get("error")?;
        Some(format!("data: {}\n\n", self.body))
    }
}
