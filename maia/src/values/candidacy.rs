//! What a node publishes for the election.

use std::time::Duration;

/// The field `election` of a record. A 0.40 node has none, and neither has a full record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "wire", derive(serde::Deserialize), serde(default))]
pub struct Candidacy {
    /// The setting `expected_nodes` of the node.
    pub expected_nodes: Option<usize>,
    /// For how long the node asks for votes, in milliseconds. If this is absent, each voter chooses the time.
    pub lease_millis: Option<u16>,
    /// A random number for each start of a node that needs votes.
    pub process: Option<u32>,
    /// Whether the node can run the leader's task.
    pub task: bool,
    /// Whether the node claims to lead, but has been up for less than `stable_after`.
    pub young: bool,
}

impl Candidacy {
    /// The most bytes that the field adds to a record.
    pub(crate) const MAX_BYTES: usize = 125;

    pub(crate) fn lease_duration(self) -> Option<Duration> {
        let millis = self.lease_millis.map(u64::from);
        millis.map(Duration::from_millis)
    }

    /// How many votes a lease of the node needs; `None` if it needs none.
    pub(crate) fn quorum(self) -> Option<usize> {
        quorum(self.expected_nodes)
    }

    /// Adds the field to `others`, a JSON object whose keys sort after it. All nodes must write the same bytes for a record.
    pub(crate) fn to_json(self, others: Option<&str>) -> String {
        let fields = [
            self.expected_nodes
                .map(|count| format!(r#""expected_nodes":{count}"#)),
            self.lease_millis
                .map(|millis| format!(r#""lease_millis":{millis}"#)),
            self.process.map(|number| format!(r#""process":{number}"#)),
            self.task.then(|| r#""task":true"#.to_owned()),
            self.young.then(|| r#""young":true"#.to_owned()),
        ];
        let fields: Vec<String> = fields.into_iter().flatten().collect();
        let fields = fields.join(",");
        match others.and_then(|object| object.strip_prefix('{')) {
            Some(rest) => format!(r#"{{"election":{{{fields}}},{rest}"#),
            None => format!(r#"{{"election":{{{fields}}}}}"#),
        }
    }
}

/// The majority of `expected_nodes`; `None` if a lease needs no votes.
pub(crate) fn quorum(expected_nodes: Option<usize>) -> Option<usize> {
    expected_nodes.filter(|count| *count > 1).map(majority)
}

pub(crate) fn majority(count: usize) -> usize {
    count / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_field_fits_into_the_room_that_is_kept_for_it() {
        let longest = Candidacy {
            expected_nodes: Some(usize::MAX),
            lease_millis: Some(u16::MAX),
            process: Some(u32::MAX),
            task: true,
            young: true,
        };
        assert!(longest.to_json(None).len() <= Candidacy::MAX_BYTES);
    }
}
