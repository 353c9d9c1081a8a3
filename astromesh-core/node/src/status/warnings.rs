//! The warnings about the setup of this node. Each source keeps its own, so that a reload of the settings drops no other.

use crate::app::App;

/// Returns the present warnings. It reads no file, because the node publishes them each second.
pub(crate) fn all(app: &App) -> Vec<String> {
    let mut all = app.settings.system_warnings.clone();
    all.extend(match &app.batches {
        Some(batches) => batches.problem(),
        None => app.folder_problem.clone(),
    });
    all.extend(app.sleep_warning.load().as_deref().cloned());
    all.extend(ignored_proxy(app));
    all.extend(app.warnings.load().iter().cloned());
    all.extend(app.agents.hosted.registry().warnings());
    all
}

/// Many machines have the variable for other programs, so it matters only while a provider fails.
fn ignored_proxy(app: &App) -> Option<String> {
    let mut variables = ["HTTPS_PROXY", "https_proxy"].into_iter();
    let variable = variables.find(|name| app.settings.environment.get(name).is_some())?;
    let mut providers = app.models.providers().status().into_iter();
    let provider = providers.find(|it| it.url.starts_with("https:") && it.trouble.is_some())?;
    Some(format!(
        "{variable} is ignored, because the node uses no outgoing proxy: check that it can reach the provider {} directly",
        provider.name
    ))
}
