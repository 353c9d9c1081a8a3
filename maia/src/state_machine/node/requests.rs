//! Handles the requests of other nodes and of operators.

use crate::state_machine::gossip;
use crate::state_machine::merge::Evidence;
use crate::state_machine::node::{Node, RequestId};
use crate::values::message::{
    Caller, ClusterState, LeaveTarget, MemberUpdate, MeshRejection, MeshRequest, Reply,
};

impl Node {
    pub(crate) fn receive(&mut self, call: RequestId, caller: &Caller, request: MeshRequest) {
        self.note_call(caller, &request);
        match self.respond(call, caller, request) {
            Ok(Some(reply)) => self.reply(call, reply),
            Ok(None) => {}
            Err(rejection) => self.refuse(call, rejection),
        }
    }

    /// The reply to a request; `None` if it follows later.
    fn respond(
        &mut self,
        call: RequestId,
        caller: &Caller,
        request: MeshRequest,
    ) -> Result<Option<Reply>, MeshRejection> {
        self.check_permitted(caller, &request)?;
        if self.is_from_former_mesh(caller, &request) {
            return Err(MeshRejection::Left);
        }
        // This check comes first. Otherwise the caller would believe that the expected node has left.
        self.check_recipient(caller, &request)?;
        if self.local.has_left() && !is_allowed_after_leaving(&request) {
            return Err(MeshRejection::Left);
        }
        Ok(Some(match request {
            MeshRequest::State => self.state(),
            MeshRequest::Join(entry) => self.receive_join(caller, &entry)?,
            MeshRequest::Rejoin => self.rejoin(),
            MeshRequest::Gossip(list) => self.receive_gossip(caller, &list)?,
            MeshRequest::Digest(digest) => self.receive_digest(caller, &digest),
            MeshRequest::Reconcile { table, wanted } => {
                self.receive_push_pull(caller, &table, &wanted)?
            }
            MeshRequest::Heartbeat { entry, ask } => {
                self.merge_caller(caller, &entry)?;
                if ask.is_some_and(|subject| self.probe_for(call, caller, subject)) {
                    return Ok(None);
                }
                self.heartbeat_reply(None)
            }
            MeshRequest::Leave(LeaveTarget::Recipient) => {
                self.leave(call);
                return Ok(None);
            }
            MeshRequest::Leave(LeaveTarget::Id(id)) => {
                self.check_leave(&id, None);
                Reply::Leave
            }
            MeshRequest::Election => Reply::Election(self.leadership.leader().cloned()),
            MeshRequest::Vote {
                candidate,
                term,
                cleared,
            } => self.receive_vote_request(caller, &candidate, term, cleared)?,
        }))
    }

    /// Rejects requests that this caller may not send, and most requests after this node has left.
    fn check_permitted(&self, caller: &Caller, request: &MeshRequest) -> Result<(), MeshRejection> {
        if self.config.requires_key && !caller.is_verified {
            return Err(MeshRejection::NoKey);
        }
        if is_local_only(request) && !caller.is_local {
            return Err(MeshRejection::NotFromHere);
        }
        Ok(())
    }

    pub(crate) fn refuse(&mut self, call: RequestId, rejection: MeshRejection) {
        self.counters.refused_requests += 1;
        self.reply(call, Reply::Refused(rejection));
    }

    /// All confirmed members, except those that left.
    pub(crate) fn state(&self) -> Reply {
        let mut entries = vec![self.own_entry()];
        entries.extend(gossip::shown(&self.table, self.leadership.leader()));
        self.state_of(entries)
    }

    pub(crate) fn state_of(&self, entries: Vec<MemberUpdate>) -> Reply {
        Reply::State(ClusterState {
            table: entries.into(),
            leader: self.leadership.leader().cloned(),
            version: self.publication.version(),
        })
    }

    /// Merges the record of a caller, and probes it if it is not a confirmed member yet.
    pub(crate) fn merge_caller(
        &mut self,
        caller: &Caller,
        entry: &MemberUpdate,
    ) -> Result<(), MeshRejection> {
        self.check_sender(&entry.record)?;
        let known = self.is_confirmed(&entry.record.id);
        self.merge(entry, Evidence::Pushed, known);
        if let (true, Some(address)) = (entry.record.info.url.is_unspecified(), caller.address) {
            self.probe_legacy_caller(entry, address);
        }
        self.met_caller(caller, &entry.record);
        self.probe_if_unverified(&entry.record.id);
        self.probe_if_missing(entry);
        Ok(())
    }
}

/// Whether only programs on this node's machine may send the request.
fn is_local_only(request: &MeshRequest) -> bool {
    matches!(
        request,
        MeshRequest::Rejoin | MeshRequest::Leave(LeaveTarget::Recipient)
    )
}

fn is_allowed_after_leaving(request: &MeshRequest) -> bool {
    is_local_only(request) || matches!(request, MeshRequest::State)
}
