//! A DNS server on a free port of 127.0.0.1. The tests set its records.

use hickory_resolver::proto::op::{Message, ResponseCode};
use hickory_resolver::proto::rr::rdata::SRV;
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::task::JoinHandle;

type Zone = BTreeMap<(String, RecordType), Vec<RData>>;

pub(crate) struct Dns {
    pub(crate) address: SocketAddr,
    zone: Arc<Mutex<Zone>>,
    is_failing: Arc<AtomicBool>,
    serving: JoinHandle<()>,
}

impl Dns {
    pub(crate) async fn start() -> Self {
        Self::with_delay(Duration::ZERO).await
    }

    /// A server that takes so long for each answer.
    pub(crate) async fn with_delay(delay: Duration) -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let zone = Arc::new(Mutex::new(Zone::new()));
        let is_failing = Arc::<AtomicBool>::default();
        let (served, fails) = (Arc::clone(&zone), Arc::clone(&is_failing));
        let serving = tokio::spawn(serve(Arc::new(socket), served, fails, delay));
        Self {
            address,
            zone,
            is_failing,
            serving,
        }
    }

    /// Whether each answer is SERVFAIL from now on.
    pub(crate) fn set_failing(&self, is_failing: bool) {
        self.is_failing.store(is_failing, Ordering::Relaxed);
    }

    /// Replaces the addresses of `host`.
    pub(crate) fn set_addresses(&self, host: &str, addresses: &[IpAddr]) {
        let records = addresses.iter().map(|ip| RData::from(*ip)).collect();
        let kind = match addresses {
            [IpAddr::V6(_), ..] => RecordType::AAAA,
            _ => RecordType::A,
        };
        self.set(host, kind, records);
    }

    /// Replaces the SRV records of `service`. Each address gets its own host name.
    pub(crate) fn set_service(&self, service: &str, places: &[SocketAddr]) {
        let mut records = Vec::new();
        for (number, place) in places.iter().enumerate() {
            let host = format!("host-{number}.{service}");
            self.set_addresses(&host, &[place.ip()]);
            let target = Name::from_ascii(format!("{host}.")).unwrap();
            records.push(RData::SRV(SRV::new(0, 0, place.port(), target)));
        }
        self.set(service, RecordType::SRV, records);
    }

    fn set(&self, name: &str, kind: RecordType, records: Vec<RData>) {
        let key = (format!("{name}."), kind);
        self.zone.lock().unwrap().insert(key, records);
    }
}

impl Drop for Dns {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

async fn serve(
    socket: Arc<UdpSocket>,
    zone: Arc<Mutex<Zone>>,
    is_failing: Arc<AtomicBool>,
    delay: Duration,
) {
    let mut buffer = [0; 4_096];
    while let Ok((read, from)) = socket.recv_from(&mut buffer).await {
        let Ok(question) = Message::from_vec(&buffer[..read]) else {
            continue;
        };
        let mut answer = answer(&question, &zone.lock().unwrap());
        if is_failing.load(Ordering::Relaxed) {
            answer.answers.clear();
            answer.metadata.response_code = ResponseCode::ServFail;
        }
        let socket = Arc::clone(&socket);
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            drop(socket.send_to(&answer.to_vec().unwrap(), from).await);
        });
    }
}

fn answer(question: &Message, zone: &Zone) -> Message {
    let query = question.queries[0].clone();
    let mut answer = Message::response(question.id, question.op_code);
    let name = query.name().to_ascii().to_ascii_lowercase();
    let is_there = zone.keys().any(|(known, _)| *known == name);
    if !is_there {
        answer.metadata.response_code = ResponseCode::NXDomain;
    }
    for data in zone.get(&(name, query.query_type())).into_iter().flatten() {
        answer.add_answer(Record::from_rdata(query.name().clone(), 60, data.clone()));
    }
    answer.add_query(query);
    answer
}
