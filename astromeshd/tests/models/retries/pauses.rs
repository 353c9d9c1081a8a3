//! What the failure of one request means for later ones.

use super::{ENGINE_DIED, Fleet, GOOD, LAYOUTS, UNFINISHED, WHOLE, question, runs};
use futures_util::future::join_all;
use lab::servers::raw::{Step, answer, end, part, stream};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn the_only_server_does_not_stand_idle() {
    // With these tools, the stream does not begin again.
    let streamed = WHOLE.replacen('{', r#"{"stream":true,"tools":[{"type":"mcp"}],"#, 1);
    let event = format!("data: {ENGINE_DIED}\n\n");
    for layout in LAYOUTS {
        for (request, failure) in [
            (WHOLE, vec![answer(500, ENGINE_DIED)]),
            (WHOLE, vec![answer(200, UNFINISHED)]),
            (&streamed, vec![stream(), part(&event), end()]),
        ] {
            let fleet = Fleet::start(layout, 1).await;
            fleet.respond_with(&[vec![Step::Wait(SECOND / 10)], failure].concat());
            let start = Instant::now();
            join_all((0..4).map(|_| fleet.ask(request))).await;
            let took = start.elapsed();
            assert_eq!(runs(&fleet.servers[0]), 4);
            assert!(took < SECOND, "{layout:?}, {request}: {took:?}");
            fleet.stop().await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_pause_of_a_failing_server_grows_until_it_answers() {
    for layout in LAYOUTS {
        let fleet = Fleet::start(layout, 2).await;
        let failing = &fleet.servers[0];
        let mut numbers = 0..;
        // Two at once, so that the working server is busy. Returns how many requests the other one gets.
        let mut ask_for = async |seconds| {
            let before = runs(failing);
            for _ in 0..seconds {
                let pair: Vec<_> = numbers.by_ref().take(2).map(question).collect();
                let answers = join_all(pair.iter().map(|it| fleet.ask(it)));
                let (answers, ()) = tokio::join!(answers, sleep(SECOND));
                assert!(answers.iter().all(|it| it.status == 200), "{layout:?}");
            }
            runs(failing) - before
        };
        let good = [Step::Wait(SECOND / 5), answer(200, GOOD)];
        fleet.respond_with(&good);
        failing.respond_with(vec![answer(500, ENGINE_DIED)]);
        // The first request, and one after each pause of 1, 2, 4, 8, 16, 30 and 30 s.
        assert_eq!(ask_for(110).await, 8, "{layout:?}");
        fleet.respond_with(&good);
        assert!(
            ask_for(30).await > 0,
            "{layout:?}: a pause lasts at most 30 s"
        );
        failing.respond_with(vec![answer(500, ENGINE_DIED)]);
        assert_eq!(ask_for(7).await, 3, "{layout:?}");
        fleet.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn requests_that_fail_everywhere_pause_no_server() {
    for layout in LAYOUTS {
        let fleet = Fleet::start(layout, 2).await;
        fleet.respond_with(&[answer(500, ENGINE_DIED)]);
        for number in 0..6 {
            sleep(2 * SECOND).await;
            assert_eq!(fleet.ask(&question(number)).await.status, 500);
        }
        fleet.respond_with(&[answer(200, GOOD)]);
        assert_eq!(fleet.ask(WHOLE).await.status, 200);
        fleet.respond_with(&[Step::Wait(SECOND / 2), answer(200, GOOD)]);
        let start = Instant::now();
        join_all([question(6), question(7)].iter().map(|it| fleet.ask(it))).await;
        assert!(
            start.elapsed() < SECOND,
            "{layout:?}: {:?}",
            start.elapsed()
        );
        fleet.stop().await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn no_request_fails_while_three_of_four_servers_answer_with_errors() {
    for layout in LAYOUTS {
        let fleet = Fleet::start(layout, 4).await;
        for server in &fleet.servers[1..] {
            server.respond_with(vec![answer(500, ENGINE_DIED)]);
        }
        let mut failed = 0;
        for number in 0..40 {
            failed += usize::from(fleet.ask(&question(number)).await.status != 200);
            sleep(SECOND / 2).await;
        }
        assert_eq!(fleet.reached(), 4, "{layout:?}");
        assert_eq!(failed, 0, "{layout:?}");
        fleet.stop().await;
    }
}
