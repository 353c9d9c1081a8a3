use super::*;
use crate::load_balancing::selector::{ConcurrencyLimit, Permit, QueueFull};
use crate::runtimes::tokio::SystemClock;
use crate::values::view::Member;
use crate::{Identity, NodeId};
use std::cell::{Cell, RefCell};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// Members with one slot each, which are busy for the first second.
#[derive(Clone)]
struct Members(Arc<BTreeMap<NodeId, Arc<ConcurrencyLimit>>>);

impl Members {
    fn new(count: usize) -> Self {
        let mut limits = BTreeMap::new();
        for number in 0..count {
            let limit = ConcurrencyLimit::new(1, usize::MAX, SystemClock::start());
            let busy = limit.try_acquire("earlier");
            tokio::spawn(async move {
                sleep(Duration::from_secs(1)).await;
                drop(busy);
            });
            limits.insert(format!("m{number}").parse().expect("an id"), limit);
        }
        Self(Arc::new(limits))
    }

    /// Runs a request of one second. Returns the second in which it began.
    fn run(
        &self,
        list: &WaitingList<Permit>,
        queue: &str,
        client: &str,
    ) -> JoinHandle<Result<u64, QueueFull>> {
        let (limits, list) = (Arc::clone(&self.0), list.clone());
        let (queue, client) = (queue.to_owned(), client.to_owned());
        tokio::spawn(async move {
            let offer = |id: &NodeId| {
                let url = "http://member:80".parse().expect("a URL");
                let member = Member::new(Identity::new(
                    id.clone(),
                    id.as_str().parse().expect("a name"),
                    url,
                ));
                let after = Duration::ZERO;
                Offer { member, after }
            };
            let keep = |reservation: Reservation<Permit>| {
                let limit = Arc::clone(&limits[reservation.member().id()]);
                tokio::spawn(reservation.keep_many(move |client, age, _| {
                    let (limit, client) = (Arc::clone(&limit), client.to_owned());
                    async move { limit.reserve(&client, age).await.ok() }
                }));
            };
            let (queue, client) = (queue.as_str(), client.as_str());
            let offers = |_: &[NodeId]| limits.keys().map(offer).collect();
            let grant = list.wait(QueueKey { queue, client }, list.now(), offers, keep);
            let (_, mut permit) = grant.await?.expect("a member grants a slot");
            permit.transfer(client);
            let began = list.now().since_start().as_secs();
            sleep(Duration::from_secs(1)).await;
            Ok(began)
        })
    }
}

#[tokio::test(start_paused = true)]
async fn many_clients_need_few_reservations_and_leave_no_slot_idle() {
    for each in [1, 15] {
        let (members, list) = (Members::new(6), WaitingList::new(SystemClock::start()));
        let client = |number: usize| (number / each).to_string();
        let requests: Vec<_> = (0..120)
            .map(|it| members.run(&list, "q", &client(it)))
            .collect();
        sleep(Duration::from_millis(900)).await;
        assert_eq!(list.queues(), [("q".to_owned(), 120)]);
        assert!((6..=6 * 8).contains(&list.reservations()), "{list:?}");
        let mut began = Vec::new();
        for request in requests {
            began.push(request.await.expect("it ends").expect("there is room"));
        }
        assert_eq!(began.iter().max(), Some(&20));
        // After eight seconds, each of eight clients has had one turn at each member.
        for seconds in began.chunks(each).filter(|_| each > 1) {
            let early = seconds.iter().filter(|second| **second <= 8).count();
            assert_eq!(early, 6, "{began:?}");
        }
        sleep(Duration::from_secs(6)).await;
        assert_eq!((list.waiting(), list.reservations()), (0, 0));
        assert!(members.0.values().all(|limit| limit.running() == 0));
    }
}

#[tokio::test(start_paused = true)]
async fn in_a_full_list_the_client_with_the_most_requests_loses_its_last() {
    let (members, list) = (
        Members::new(1),
        WaitingList::with_limit(4, SystemClock::start()),
    );
    let requests = [
        ("x", "ana"),
        ("y", "ana"),
        ("x", "bob"),
        ("z", "ana"),
        ("x", "eva"),
        ("y", "bob"),
    ];
    let requests = requests.map(|(queue, client)| members.run(&list, queue, client));
    let mut has_run = Vec::new();
    for request in requests {
        has_run.push(request.await.expect("it ends").is_ok());
    }
    assert_eq!(has_run, [true, true, true, false, true, false]);
}

#[tokio::test(start_paused = true)]
async fn a_slot_that_its_client_no_longer_needs_goes_to_one_without_a_reservation() {
    let (mut queue, now) = (Queue::default(), SystemClock::start().now());
    let member: NodeId = "m".parse().expect("an id");
    let clients = ["a", "b", "c", "d", "e"].map(Arc::<str>::from);
    let mut reserved = Vec::new();
    for (id, client) in (0..).zip(&clients) {
        queue.add(client, (now, id));
        let request = queue.request(client, (now, id)).expect("it waits");
        request.members = vec![member.clone()];
        reserved.extend(queue.add_reservation(&member, client, now));
    }
    assert_eq!(reserved, clients[..4]);
    // The first client has got a slot elsewhere. The next one takes its slot, and passes its own on.
    queue.remove("a", (now, 0));
    for (id, pair) in (1..).zip(clients.windows(2)) {
        assert_eq!(queue.give(&member, &pair[0], "slot", now), None);
        let mut request = queue.remove(&pair[1], (now, id)).expect("it waits");
        assert_eq!(request.take_grant(), Some((member.clone(), "slot")));
    }
}

#[tokio::test(start_paused = true)]
async fn a_transferred_slot_counts_for_the_client_that_uses_it() {
    let limit = ConcurrencyLimit::new(1, usize::MAX, SystemClock::start());
    let mut permit = limit.try_acquire("ana").expect("a free slot");
    permit.transfer("bob");
    let release = async {
        sleep(Duration::from_secs(1)).await;
        drop(permit);
        std::future::pending().await
    };
    let next = tokio::select! {
        biased;
        _ = limit.acquire("bob") => "bob",
        _ = limit.acquire("ana") => "ana",
        never = release => never,
    };
    assert_eq!(next, "ana");
}

#[tokio::test(start_paused = true)]
async fn a_request_sleeps_until_it_is_told_of_a_change_and_then_waits_out_a_pause() {
    let changes = Changes::default();
    let list = WaitingList::<()>::following(&changes, 0, SystemClock::start());
    let [full, new] = [0, 1].map(|slots| ConcurrencyLimit::new(slots, 1, SystemClock::start()));
    let server = RefCell::new(&full);
    let looks = Cell::new(0);
    let offers = || {
        looks.set(looks.get() + 1);
        let mut offer = LimitOffer::new(&server.borrow());
        if Arc::ptr_eq(&offer.limit, &new) {
            offer.paused_for = Duration::from_secs(62).saturating_sub(list.now().since_start());
        }
        vec![offer]
    };
    let reload = async {
        sleep(Duration::from_secs(60)).await;
        assert_eq!((looks.get(), full.queued()), (1, 1));
        server.replace(&new);
        for _ in 0..1_000 {
            changes.notify();
            sleep(Duration::from_millis(1)).await;
            assert_eq!(full.queued(), 0);
        }
    };
    let (permit, ()) = tokio::join!(list.acquire("ana", Duration::ZERO, offers), reload);
    assert!(permit.expect("there is room").expect("a slot").is_of(&new));
    assert_eq!(list.now().since_start().as_secs(), 62);
    assert!(looks.get() < 20, "{looks:?}");
}
