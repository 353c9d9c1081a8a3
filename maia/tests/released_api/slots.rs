//! The released items for slots, late binding and cache-aware routing. This file does not compile if a signature changes.

use super::spawnable;
use http_body_util::Full;
use hyper::body::{Body, Bytes};
use maia::selector::{
    Candidate, Candidates, Changes, ConcurrencyLimit, Conversation, CostEstimate, HeldSlots,
    LeastConnections, LimitOffer, LoadTracker, LowestCost, MAX_GRANT, MAX_SLOTS, MemberLoad,
    Permit, PrefixAges, Prompt, PromptCache, QueueFull, QueueKey, Quote, ReplicaRequest,
    RequestInfo, RequestSize, Reservation, RoutingTable, SLOTS_KEY, Selection, Selector, SizeLimit,
    WaitingList,
};
use maia::tokio::{LimitedBody, LimitedService, Mesh, SystemClock};
use maia::view::Member;
use maia::{Choice, Choices, Client, Handle, NodeId};
use std::sync::Arc;
use std::time::Duration;
use tower_service::Service;

type Limit = Arc<ConcurrencyLimit>;
type Quotes = Vec<(NodeId, Quote)>;

// What servers report of their caches.
const _: fn(&PromptCache, &[u64]) -> PrefixAges = PromptCache::ages;
const _: fn(&mut PromptCache, &PrefixAges, usize, usize) = PromptCache::learn;
const _: fn(&PrefixAges) -> usize = PrefixAges::known_bytes;
const _: fn(&mut LowestCost, NodeId, usize, Duration) = LowestCost::set_replaced;
const _: fn(&mut LowestCost, NodeId) = LowestCost::avoid;
const _: fn(&mut LowestCost) = LowestCost::prefer_known;
const _: fn(&LowestCost, &NodeId) -> bool = LowestCost::knows;
const _: fn(&LowestCost, &[Candidate<'_>]) -> Vec<CostEstimate> = LowestCost::estimates;
const _: fn(CostEstimate) -> [usize; 3] =
    |it| [it.cached_bytes, it.backlog_bytes, it.replaced_bytes];
const _: fn(CostEstimate) -> (u32, bool, [f64; 2]) =
    |it| (it.load, it.is_avoided, [it.bytes_per_second, it.seconds]);

// Slots.
const _: fn(&MemberLoad) -> u32 = MemberLoad::sent_from_here;
const _: (u32, &str) = (MAX_SLOTS, SLOTS_KEY);
const _: fn(usize, usize, SystemClock) -> Limit = ConcurrencyLimit::new;
const _: fn(&Handle, u32, usize) -> Limit = Handle::limit;
const _: fn(&Limit, &str) -> Option<Permit> = ConcurrencyLimit::try_acquire;
const _: fn(&ConcurrencyLimit, usize) = ConcurrencyLimit::set_slots;
const _: fn(&ConcurrencyLimit) -> Duration = ConcurrencyLimit::retry_after;
const _: [fn(&ConcurrencyLimit) -> usize; 4] = [
    ConcurrencyLimit::slots,
    ConcurrencyLimit::running,
    ConcurrencyLimit::queued,
    ConcurrencyLimit::reservations,
];
const _: fn(&Permit, &Limit) -> bool = Permit::is_of;
const _: fn(&Permit) -> (usize, bool) = |permit| (permit.running(), permit.has_waited());
const _: fn(&mut Permit, &str) = Permit::transfer;
const _: fn(&Mesh, u32, usize, Client) -> LimitedService<Client> = Mesh::limit;
const _: fn(&LimitedService<Client>) -> &Limit = LimitedService::concurrency_limit;
const _: fn(QueueFull) -> Duration = |full| full.retry_after;
const _: fn(&Candidate<'_>) -> Option<u32> = |candidate| candidate.slots;

// The sizes of requests.
const _: [fn(u64) -> SizeLimit; 3] = [|_| SizeLimit::None, SizeLimit::Soft, SizeLimit::Hard];
const _: RequestSize = RequestSize {
    units: 0_u32,
    respects_soft_limit: false,
};
const _: fn(&ConcurrencyLimit, SizeLimit) = ConcurrencyLimit::set_size_limit;
const _: fn(&ConcurrencyLimit, RequestSize) -> bool = ConcurrencyLimit::has_room_for;
const _: fn(&Limit, &str, RequestSize) -> Option<Permit> = ConcurrencyLimit::try_acquire_sized;
const _: fn(&mut Permit, RequestSize) -> bool = Permit::try_resize;
const _: fn(LimitOffer) -> RequestSize = |offer| offer.size;
const _: fn(&mut LowestCost, NodeId) = LowestCost::set_lacks_room;
const _: fn(&LowestCost, &NodeId) -> bool = LowestCost::lacks_room;
const _: fn(&LowestCost, &Candidate<'_>, &[Candidate<'_>]) -> Option<Duration> =
    LowestCost::room_delay;
const _: fn(CostEstimate) -> bool = |estimate| estimate.lacks_room;

// Late binding.
const _: fn(SystemClock) -> WaitingList<u64> = WaitingList::new;
const _: fn(usize, SystemClock) -> WaitingList<u64> = WaitingList::with_limit;
const _: fn(&WaitingList<u64>) -> Vec<(String, usize)> = WaitingList::queues;
const _: [fn(&WaitingList<u64>) -> usize; 2] = [WaitingList::waiting, WaitingList::reservations];
const _: fn(&Reservation<u64>) -> &Member = Reservation::member;
const _: fn(&HeldSlots<Permit>, u64) -> Option<Permit> = HeldSlots::take;
const _: fn(&Selection<LeastConnections>) -> bool = Selection::may_decline;
const _: fn(&mut Selection<LeastConnections>, &NodeId) = Selection::declined;
const _: fn(Selection<LeastConnections>) -> Selection<LeastConnections> =
    Selection::expecting_members;
const _: fn(&Choice) -> bool = Choice::may_decline;
const _: fn(&Choice) = Choice::declined;
const _: fn(&ReplicaRequest) = ReplicaRequest::responded;
const _: fn(Conversation) -> Conversation = Conversation::or_any_slot;
const _: fn(&LowestCost, &RequestInfo<'_>, &Candidate<'_>, &Candidate<'_>) -> Option<Duration> =
    Selector::spill_delay;
const _: usize = MAX_GRANT;
const _: fn() -> Changes = Changes::default;
const _: fn(&Changes) = Changes::notify;
const _: fn(&LoadTracker) -> &Changes = LoadTracker::changes;
const _: fn(&RoutingTable) -> &Changes = RoutingTable::changes;
const _: fn(&Changes, usize, SystemClock) -> WaitingList<u64> = WaitingList::following;
const _: fn(&WaitingList<u64>, &str) -> usize = WaitingList::waiting_in;
const _: fn(&Limit) -> LimitOffer = LimitOffer::new;
const _: fn(&LimitOffer, Duration) -> Duration = LimitOffer::delay;
const _: fn(LimitOffer) -> (Limit, Duration, Duration) = |it| (it.limit, it.after, it.paused_for);
const _: fn(&mut Selection<LeastConnections>, &NodeId) = Selection::allow_again;
const _: fn(&mut Selection<LeastConnections>, Duration) = Selection::set_head_start;
const _: fn(Candidates) -> Candidates = Candidates::with_unreachable;
const _: fn(&ReplicaRequest, Duration, Duration) = ReplicaRequest::completed;

// Cache-aware routing.
const _: [usize; 3] = [Prompt::BLOCK_BYTES, Prompt::MAX_PREFIXES, Prompt::MIN_BYTES];
const _: fn(&str) -> Prompt = Prompt::new;
const _: fn(&mut Prompt, &[u8]) = Prompt::push;
const _: fn(&Prompt) -> (usize, &[u64]) = |prompt| (prompt.bytes(), prompt.prefixes());
const _: for<'a> fn(&mut PromptCache, &'a [u64], u32) -> &'a [u64] = PromptCache::insert;
const _: fn(&PromptCache, &[u64], u32) -> Quote = PromptCache::quote;
const _: fn(&mut PromptCache, &[u64]) = PromptCache::remove;
const _: fn(&mut PromptCache) = PromptCache::clear;
const _: fn(&Prompt, Quotes) -> LowestCost = LowestCost::new;
const _: fn(LowestCost, bool) -> LowestCost = LowestCost::in_conversation;
const _: fn(&mut LowestCost, NodeId, usize) = LowestCost::set_backlog;
const _: fn(&mut LowestCost, NodeId, u64) = LowestCost::set_speed;
const _: fn(&mut LowestCost, NodeId, u64) = LowestCost::set_min_speed;
const _: fn(&mut LowestCost, NodeId, u32) = LowestCost::set_other_load;
const _: fn(&mut LowestCost, usize) = LowestCost::set_shared_prefix;
const _: fn(&LowestCost) -> bool = LowestCost::has_slow_member;
const _: Quote = Quote {
    cached_bytes: 0,
    age_bytes: 0,
    recent_bytes: 0,
};

#[expect(dead_code, reason = "it only has to compile")]
async fn futures(
    limit: Limit,
    list: WaitingList<u64>,
    mut choices: Choices<'_>,
    mut selection: Selection<LeastConnections>,
) -> Result<(), QueueFull> {
    let _: Permit = spawnable(limit.acquire("ana")).await?;
    let _: Permit = spawnable(limit.acquire_after("ana", Duration::ZERO)).await?;
    let permit = spawnable(limit.reserve("ana", Duration::ZERO)).await?;
    let (_, expiry): (u64, _) = HeldSlots::default().hold(permit, &SystemClock::start());
    let _: Option<Permit> = spawnable(expiry).await;
    let keep = |reservation: Reservation<u64>| {
        tokio::spawn(reservation.keep(|_: Duration| async { Some(1) }));
    };
    let _: Option<(Choice, Option<u64>)> = choices.wait(&list, "ana", keep).await;
    let request = RequestInfo::default();
    let waiting = selection.wait(&list, "ana", Candidates::default, &request, |_| true, keep);
    let _: Option<(NodeId, u64)> = spawnable(waiting).await;
    let keep = |reservation: Reservation<u64>| {
        tokio::spawn(reservation.keep_for_clients(|_: &str, _: Duration| async { Some(1) }));
    };
    let key = QueueKey {
        queue: "reports",
        client: "ana",
    };
    let waiting = selection.wait_as(&list, key, Candidates::default, &request, |_| true, keep);
    let _: Option<(NodeId, u64)> = spawnable(waiting).await?;
    Ok(())
}

#[expect(dead_code, reason = "it only has to compile")]
async fn limited_response(
    mut service: LimitedService<Client>,
) -> super::Result<impl Body<Data = Bytes>> {
    let request = http::Request::new(Full::<Bytes>::default());
    let response: http::Response<LimitedBody<_>> = spawnable(service.call(request)).await?;
    Ok(response.into_body())
}

#[expect(dead_code, reason = "it only has to compile")]
async fn several_slots(
    list: WaitingList<()>,
    reservation: Reservation<u64>,
) -> Result<(), QueueFull> {
    let _: Option<Permit> = spawnable(list.acquire("ana", Duration::ZERO, Vec::new)).await?;
    let _: Option<Permit> = spawnable(list.reserve("ana", Duration::ZERO, Vec::new)).await?;
    spawnable(reservation.keep_many(|_: &str, _: Duration, _: usize| async { vec![1, 2] })).await;
    Ok(())
}
