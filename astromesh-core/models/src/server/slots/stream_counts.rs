//! What the streams of a server show of its slots. Stall detection counts them.

use std::collections::{BTreeMap, BTreeSet};

/// How many streams of each model a server runs at once, by the keys of the models.
#[derive(Debug, Default)]
pub(crate) struct StreamCounts {
    pub(crate) most: BTreeMap<String, usize>,
    pub(crate) begun: BTreeMap<String, usize>,
    pub(crate) may_buffer_several: BTreeSet<String>,
}

impl StreamCounts {
    /// The most streams of the model with this key that have flowed at once, or of any model. Each server runs one.
    pub(crate) fn most(&self, model: Option<&str>) -> usize {
        let most = match model {
            Some(model) => self.most.get(model),
            None => self.most.values().max(),
        };
        most.copied().unwrap_or(1)
    }

    /// Whether the server may run several answers of that model at once that cannot be counted.
    pub(crate) fn may_buffer_several(&self, model: &str) -> bool {
        self.may_buffer_several.contains(model)
    }

    /// How many open streams of that model have had tokens.
    pub(crate) fn begun(&self, model: Option<&str>) -> usize {
        match model {
            Some(model) => self.begun.get(model).copied().unwrap_or(0),
            None => self.begun.values().sum(),
        }
    }
}
