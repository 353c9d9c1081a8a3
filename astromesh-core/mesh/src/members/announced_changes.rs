//! The events for changes that members announce in their metadata.

use crate::LOG;
use crate::events::EventLog;
use crate::members::announced::{asleep_since, drain_status};
use astromesh_core::api::EventKind;
use maia::view::{Member, View};

/// Adds an event for each member that was drained since the view `before`, or is no longer.
pub(crate) fn report_drains(before: &View, view: &View, events: &EventLog) {
    let add = |member: &Member, kind, message: String, reason| {
        log::info!(target: LOG, "{} {message}", member.name());
        events.add_about(
            member.id(),
            member.name().to_string(),
            kind,
            message,
            reason,
        );
    };
    let is_drained = |view: &View, member: &Member| {
        let member = view.member(member.id());
        member.is_some_and(|member| drain_status(member).is_some())
    };
    for member in view.members.iter().filter(|member| member.is_draining()) {
        if let Some(drain) = drain_status(member).filter(|_| !is_drained(before, member)) {
            let reason = Some(drain.reason).filter(|reason| !reason.is_empty());
            let why = reason
                .as_ref()
                .map_or(String::new(), |why| format!(": {why}"));
            add(
                member,
                EventKind::Drained,
                format!("drained, gets no requests{why}"),
                reason,
            );
        }
    }
    for member in before.members.iter().filter(|member| member.is_draining()) {
        let is_back = view
            .member(member.id())
            .is_some_and(|now| !now.is_draining());
        if is_back && drain_status(member).is_some() {
            add(
                member,
                EventKind::Undrained,
                "no longer drained, gets requests".to_owned(),
                None,
            );
        }
    }
}

/// Adds an event for each machine that has fallen asleep since the view `before`, or is awake again.
pub(crate) fn report_sleep(before: &View, view: &View, events: &EventLog) {
    let changes = [
        (before, view, EventKind::Asleep),
        (view, before, EventKind::Awake),
    ];
    for (other, asleep, kind) in changes {
        // Most members accept requests, and are left out quickly.
        let members = asleep.members.iter().filter(|member| member.is_draining());
        for member in members.filter(|member| asleep_since(member).is_some()) {
            let other = other.member(member.id());
            if other.is_some_and(|other| asleep_since(other).is_none()) {
                let (name, message) = (member.name().to_string(), format!("is {kind}"));
                log::info!(target: LOG, "{name} {message}");
                events.add_about(member.id(), name, kind.clone(), message, None);
            }
        }
    }
}
