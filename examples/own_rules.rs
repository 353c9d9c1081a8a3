//! An instance that replaces all five rules of the library: `own_rules STAGE ZONE ADDRESS [SEED]...`
#![allow(clippy::print_stdout, reason = "an example prints its results")]
use maia::selector::{Candidate, LeastConnections, RequestInfo, Selector};
use maia::{Balancer, Config, Member, Mesh, Metadata, Rng, StaticMembership};
use maia::{election::Sticky, failure_detector::FastFail, tokio::SystemClock};

/// The least busy member in this zone, or else in any zone.
struct SameZone(String);

impl Selector for SameZone {
    fn select<'a>(
        &self,
        request: &RequestInfo<'_>,
        all: &[Candidate<'a>],
        rng: &mut Rng,
    ) -> Option<Candidate<'a>> {
        let mut near = all.to_vec();
        near.retain(|member| member.metadata().get("zone") == Some(&self.0));
        LeastConnections.select(request, if near.is_empty() { all } else { &near }, rng)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [stage, zone, address, seeds @ ..] = &args[..] else {
        return Err("usage: own_rules STAGE ZONE ADDRESS [SEED]...".into());
    };
    let listener = tokio::net::TcpListener::bind(address).await?;
    let mut me = maia::identity(&format!("{stage}-{zone}"), listener.local_addr()?)?;
    me.services.push("jobs".parse()?);
    me.metadata = Metadata::new([("stage", &**stage), ("zone", zone)])?;
    let stage = stage.clone();
    let mesh = Mesh::builder(Config::with_seeds(seeds)?.quick(), me)
        .merge_policy(move |member: &Member| member.metadata().get("stage") == Some(&stage))
        .failure_detector(FastFail) // a crashed process is dead after 9 s
        .election(Sticky) // the leader stays when instances join
        .selector(SameZone(zone.clone()))
        .join()
        .await?;
    tokio::spawn(mesh.serve(listener));
    // Another membership table: the mail server runs no node, so it is in a fixed list.
    let mut relay = maia::identity("relay", "127.0.0.1:2525".parse()?)?;
    relay.services.push("mail".parse()?);
    let fixed = Balancer::new(StaticMembership::new([relay]), SystemClock::start());
    let mut events = mesh.events();
    while let Some(event) = events.next().await {
        println!("{}", mesh.node().view().describe(&event));
        for (service, members) in [("jobs", &mesh.balancer()), ("mail", &fixed)] {
            let next = members.choose_service(service).next().await;
            println!("  {service} -> {}", next.ok_or("no member")?.name());
        }
    }
    Ok(())
}
