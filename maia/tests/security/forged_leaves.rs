//! Two members that each hold a forged leave of the other one find each other again.

use crate::intercepted;
use maia::Invalid;
use maia::message::{MeshRejection, MeshRequest, Reply};
use maia::node::{Input, Node, Output};
use maia::sim::Sim;
use std::sync::Arc;
use std::time::Duration;

const PHASE: Duration = Duration::from_secs(20);

/// Answers gossip with a leave of the member `victim`. Digests are rejected, so that the caller sends gossip.
fn forged_reply(node: &Node, request: &MeshRequest, victim: &str) -> Reply {
    if !matches!(request, MeshRequest::Gossip(_)) {
        return Reply::Refused(MeshRejection::Invalid(Invalid::new("path", "unknown")));
    }
    let view = node.view();
    let mut members = view.members.iter();
    let member = members.find(|member| member.name().as_str() == victim);
    let mut record = member.expect("it is listed").newest_record();
    let ext = Arc::make_mut(record.ext.as_mut().expect("it runs this release"));
    (ext.n, ext.left) = (ext.n + 1_000, true);
    let mut update = Sim::forged(victim, record.info.url.as_str());
    update.record = Arc::new(record);
    Reply::Gossip(vec![update].into())
}

/// The seed `cid` is cut off while `eve` lies, so nobody tells `ana` or `bob` what to refute.
#[test]
fn the_mesh_converges_after_mutual_forged_leaves() {
    let mut mesh = Sim::new(1, &["cid", "ana", "bob"]);
    let (ana, lies_from) = (mesh.id("ana").cloned(), mesh.now() + PHASE);
    intercepted::start(&mut mesh, "eve", "cid", move |node, now, input| {
        if now < lies_from {
            return node.handle(now, input);
        }
        let Input::Receive {
            call,
            caller,
            request,
        } = input
        else {
            drop(node.handle(now, input));
            return Vec::new();
        };
        let victim = if caller.id == ana { "bob" } else { "ana" };
        let reply = forged_reply(node, &request, victim);
        vec![Output::Reply { call, reply }]
    });
    mesh.run_for(PHASE);
    mesh.isolate("cid");
    mesh.cut_one_way("ana", "bob");
    mesh.cut_one_way("bob", "ana");
    mesh.run_for(PHASE);
    for (by, of) in [("ana", "bob"), ("bob", "ana")] {
        assert_eq!(mesh.belief(by, of), Some(maia::Status::Left));
    }

    mesh.crash("eve");
    mesh.run_for(6 * PHASE);
    assert_eq!(mesh.belief("ana", "bob"), None, "only a tombstone is left");
    mesh.heal();
    assert!(mesh.run_until(3 * PHASE, Sim::is_whole).is_some());
}
