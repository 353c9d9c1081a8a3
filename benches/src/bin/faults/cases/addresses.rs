//! The addresses of daemons: one on loopback for each, or the `bind` of older profiles.

use crate::case_run::{CaseResult, CaseRun};
use crate::findings::Findings;
use crate::host_mesh::HostMesh;
use lab::{DaemonProcess, is_one_mesh};
use maia::Url;
use tokio::time::sleep;

/// Starts a node at this loopback address. The seed uses the same port.
pub(crate) async fn start_on_loopback(
    run: &CaseRun,
    host: &str,
    port: u16,
    seed: &str,
) -> DaemonProcess {
    let seeds = [&Url::new(&format!("http://{seed}:{port}")).expect("a URL")];
    let seeds = if host == seed { &[][..] } else { &seeds };
    let api = format!("host: {host}, port: {port}");
    let spec = lab::spec(host, &api, "", "", seeds);
    let url = format!("http://{host}:{port}");
    DaemonProcess::start(lab::program(&run.program), host, &url, &spec).await
}

/// Three hosts with the `bind` of older profiles, which is 0.0.0.0.
pub(crate) async fn open_bind(run: CaseRun) -> CaseResult {
    let bind = "bind: \"0.0.0.0:8000\"";
    let mesh = HostMesh::start(&run, 3, bind, |_, command| command).await?;
    sleep(run.seconds(60, 45)).await;
    let mut found = Findings::default();
    mesh.add_false_reports(&mut found);
    found.always("one mesh at the end", is_one_mesh(&mesh.daemons).await);
    Ok(found)
}
