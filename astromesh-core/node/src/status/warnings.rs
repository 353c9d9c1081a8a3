//! The warnings about the setup of this node. Each source keeps its own, so that a reload of the settings drops no other.

use crate::app::App;

/// Returns the present warnings. It reads no file, because the node publishes them each second.
pub(crate) fn all(app: &App) -> Vec<String> {
    let mut all = app.settings.system_warnings.clone();
    all.extend(storage(app));
    all.extend(app.context.folder.problems().read_warnings());
    all.extend(app.sleep_warning.load().as_deref().cloned());
    all.extend(https_advice(app));
    all.extend(app.warnings.load().iter().cloned());
    all.extend(app.agents.hosted.registry().warnings());
    all
}

/// Whether the disk of the node fails, or is full. A folder that another process has locked does not count: the node that this one replaces
/// may run until this one passes its checks.
pub(crate) fn cannot_store(app: &App) -> bool {
    let batches = app.batches.as_ref();
    !app.context.folder.problems().write_warnings().is_empty()
        || batches.is_some_and(|batches| batches.disk_warning().is_some())
}

/// Says which data the node cannot store. A folder that it could not open at all has one warning for all data.
fn storage(app: &App) -> Vec<String> {
    let unopened = match &app.batches {
        Some(batches) => batches.problem(),
        None => app.folder_problem.clone(),
    };
    if let Some(problem) = unopened {
        return vec![problem];
    }
    let mut warnings = app.context.folder.problems().write_warnings();
    warnings.extend(app.batches.as_ref().and_then(|it| it.write_warning()));
    warnings
}

/// Names the variable that may explain why a provider cannot be reached by HTTPS. Many machines have a proxy for other programs, so
/// that alone is no problem.
fn https_advice(app: &App) -> Vec<String> {
    let mut variables = ["HTTPS_PROXY", "https_proxy"].into_iter();
    let proxy = variables.find(|name| app.settings.environment.get(name).is_some());
    let mut advice = Vec::new();
    for provider in app.models.providers_here().status() {
        let name = provider.name;
        if let Some(variable) = proxy
            && provider.trouble.is_some()
            && provider.url.starts_with("https:")
        {
            advice.push(format!(
                "{variable} is ignored, because the node uses no outgoing proxy: check that it can reach the provider {name} directly"
            ));
        }
    }
    advice
}
