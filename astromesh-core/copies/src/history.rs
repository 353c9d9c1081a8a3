//! The models that this machine has had. A model that a person has deleted comes back only if a person asks for it.

use astromesh_core::storage::{NodeFolder, StateFile};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The file with the models that this machine has had, in the folder of the node.
pub const FILE: &str = "models.json";

/// The most models that are remembered. If there are more, the deleted models are forgotten.
const MAX_MODELS: usize = 4_096;

/// The models by their names in lower case, without the tag `latest`.
#[derive(Debug)]
pub(crate) struct ModelHistory {
    file: StateFile<BTreeMap<String, bool>>,
    /// Whether the mesh has brought each model.
    models: Mutex<BTreeMap<String, bool>>,
}

impl ModelHistory {
    pub(crate) fn open(folder: &NodeFolder) -> Self {
        let (file, stored) = folder.state_file(FILE, "the models that this machine has had");
        let models = Mutex::new(stored.ok().unwrap_or_default());
        Self { file, models }
    }

    /// Whether the machine has had the model.
    pub(crate) fn has(&self, model: &str) -> bool {
        self.models.lock().contains_key(&key(model))
    }

    /// Whether the mesh has brought the model, and no person has installed it.
    pub(crate) fn is_brought(&self, model: &str) -> bool {
        self.models.lock().get(&key(model)) == Some(&true)
    }

    /// Records a model that the mesh has brought.
    pub(crate) fn add_brought(&self, model: &str) {
        self.change(|models| models.insert(key(model), true) != Some(true));
    }

    /// Records the present models.
    pub(crate) fn add<'a>(&self, present: impl Iterator<Item = &'a str>) {
        let present: Vec<String> = present.map(key).collect();
        self.change(|models| {
            let known = models.len();
            for model in &present {
                models.entry(model.clone()).or_insert(false);
            }
            if models.len() > MAX_MODELS {
                models.retain(|model, _| present.contains(model));
            }
            models.len() != known
        });
    }

    /// Forgets a model that a person has deleted everywhere: the next pull may bring it here again.
    pub(crate) fn forget(&self, model: &str) {
        self.change(|models| models.remove(&key(model)).is_some());
    }

    /// Changes the models, and stores them if `change` says that they are others now.
    fn change(&self, change: impl FnOnce(&mut BTreeMap<String, bool>) -> bool) {
        let mut models = self.models.lock();
        if change(&mut models) {
            self.file.set(&models);
        }
    }
}

fn key(model: &str) -> String {
    let model = model.trim_suffix(":latest");
    model.to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn models_are_remembered_by_their_short_names() {
        let history = ModelHistory::open(&NodeFolder::default());
        history.add(["Fox:latest", "bear:7b"].into_iter());
        assert!(history.has("fox") && history.has("BEAR:7b") && !history.has("bear"));
        history.add_brought("bear:7b");
        assert!(history.is_brought("bear:7b") && !history.is_brought("fox"));
        let many: Vec<String> = (0..=MAX_MODELS).map(|number| number.to_string()).collect();
        history.add(many.iter().map(String::as_str));
        assert!(!history.has("fox") && history.has("0"));
    }
}
