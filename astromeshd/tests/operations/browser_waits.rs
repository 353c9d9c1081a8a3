//! The tests of web pages rely on `Browser::eventually`: a change of the page must not fail a wait, and another error must.

use crate::support::browser::Browser;

#[tokio::test]
#[ignore = "needs chromium"]
async fn a_wait_goes_on_in_the_next_page() {
    let mut browser = Browser::start().await;
    // The promise is never settled, so the first page goes away during the evaluation. `window.kept` saves it from the garbage collector.
    let leave = "window.kept = new Promise(() => { location.href = 'about:blank?next' })";
    browser
        .eventually(&format!("location.search === '?next' || ({leave})"))
        .await;
    assert_eq!(browser.evaluate("location.search").await, "?next");
}

#[tokio::test]
#[ignore = "needs chromium"]
#[should_panic(expected = "window: Object reference chain is too long")]
async fn a_wait_fails_with_the_text_of_any_other_error() {
    // The browser cannot send a value that contains itself.
    Browser::start().await.eventually("window").await;
}
