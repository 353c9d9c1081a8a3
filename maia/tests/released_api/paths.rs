//! The released second paths of items. The other files use the first ones. This file does not compile if a path is gone.
#![allow(unused_imports, reason = "the imports are the check")]

use maia::balancing::{Balancer, Choice, Choices};
use maia::rules::{
    AdmitAll, Election, FailureDetector, LeastConnections, Membership, MergePolicy, Selector,
    StaticMembership,
};
use maia::runtime::{
    Clock, Driver, DriverBuilder, Handle, Instant, Request, Response, Rng, Transport, UnixTime,
};
use maia::selector::llm::{
    Conversation, CostEstimate, LowestCost, PrefixAges, Prompt, PromptCache, Quote,
};
use maia::selector::parts::{
    Candidates, Changes, ConcurrencyLimit, Failures, HeldSlots, LatencyBaseline, LimitOffer,
    LoadTracker, MAX_GRANT, MAX_SLOTS, Outcome, Permit, QueueFull, QueueKey, ReplicaRequest,
    ReplicaStatus, Replicas, RequestGuard, RequestSize, Reservation, RoutingTable, Running,
    Selection, SizeLimit, WaitingList,
};
use maia::types::{
    BuildError, Events, FormerMember, Host, Invalid, Label, Limits, Load, MemberEvent, MeshNames,
    Metadata, MetadataError, Name, NodeId, Reason, Status, Url, View, is_cable_address,
    may_be_called,
};
use maia::{AffinityKey, SendError};
