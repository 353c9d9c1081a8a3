//! Which software a server runs, by its list of models.

use astromesh_core::api::Model;
use astromesh_core::model_api::model_servers::Product;

/// The program that has these models.
pub(crate) fn product(models: &[Model]) -> &'static Product {
    let owner = |model: &Model| {
        let meta = model.more.get("meta");
        // llama-swap lists the models of its peers with the owners that those name. (`peerCatalogRecord` in `internal/server/api.go`)
        match meta.is_some_and(|meta| meta["llamaswap"]["type"] == "peer") {
            true => Product::of_owner("llama-swap"),
            false => Product::of_owner(&model.owned_by),
        }
    };
    // The names in the settings come first, and have the provider as their owner.
    let is_from_settings = |model: &&Model| model.created == 0 && owner(model).owners.is_empty();
    let first = models.iter().find(|model| !is_from_settings(model));
    first.map_or(Product::of_owner(""), owner)
}
