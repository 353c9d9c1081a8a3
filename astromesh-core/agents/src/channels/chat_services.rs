//! Messages of chat services, as these send them. What is no message of a person has no answer: agents would answer each other,
//! and themselves.

use astromesh_core::config::settings::ChatService;
use hyper::HeaderMap;
use serde_json::{Value, json};

/// A message of a person.
#[derive(Debug, PartialEq)]
pub(crate) struct ChatMessage {
    /// The same if the service sends the message again.
    pub(crate) id: String,
    pub(crate) text: String,
    /// The conversation that it belongs to.
    pub(crate) session: String,
    /// What the request needs that sends the answer there.
    pub(crate) reply_to: Value,
}

/// Returns the messages in a signed request of a service.
pub(crate) fn messages(
    service: ChatService,
    headers: &HeaderMap,
    event: &Value,
) -> Vec<ChatMessage> {
    match service {
        ChatService::Slack => slack(event).into_iter().collect(),
        ChatService::GitHub => github(headers, event).into_iter().collect(),
        ChatService::WhatsApp => whatsapp(event),
    }
}

/// Returns the text that Slack expects when it checks the address of a channel.
/// (https://docs.slack.dev/reference/events/url_verification)
pub(crate) fn challenge(event: &Value) -> Option<&str> {
    (event["type"] == "url_verification")
        .then(|| event["challenge"].as_str())
        .flatten()
}

/// A message in the Events API. (https://docs.slack.dev/reference/events/message)
fn slack(body: &Value) -> Option<ChatMessage> {
    let event = &body["event"];
    let is_message = matches!(text(&event["type"]), "message" | "app_mention");
    // Other subtypes are changes, and messages of programs.
    let is_of_person = event["bot_id"].is_null()
        && matches!(
            text(&event["subtype"]),
            "" | "file_share" | "thread_broadcast"
        );
    if !is_message || !is_of_person {
        return None;
    }
    let (channel, time) = (event["channel"].as_str()?, event["ts"].as_str()?);
    // Answers in a direct message need no thread.
    let is_direct = event["channel_type"] == "im";
    let thread = event["thread_ts"].as_str();
    let thread = thread.or_else(|| (!is_direct).then_some(time));
    Some(ChatMessage {
        // A message that mentions the program can come as two events, which both have these fields.
        id: [channel, time].join("/"),
        text: unescape(without_own_mention(body, event["text"].as_str()?)),
        session: [channel, thread.unwrap_or_default()].join("/"),
        reply_to: json!({"channel": channel, "thread_ts": thread}),
    })
}

/// Removes the name of the app at the beginning: `<@U012AB3CD>`. The name of a person stays.
fn without_own_mention<'a>(body: &Value, message: &'a str) -> &'a str {
    let mention = message.trim_start().strip_prefix("<@");
    let Some((user, rest)) = mention.and_then(|rest| rest.split_once('>')) else {
        return message;
    };
    // The installation in an event may belong to a person instead of the bot.
    let installation = &body["authorizations"][0];
    let is_own = if installation["is_bot"] == true {
        user.split('|').next() == installation["user_id"].as_str()
    } else {
        body["event"]["type"] == "app_mention"
    };
    if is_own { rest.trim_start() } else { message }
}

/// Restores the characters that Slack escapes. (https://docs.slack.dev/messaging/formatting-message-text)
fn unescape(text: &str) -> String {
    let text = text.replace("&lt;", "<").replace("&gt;", ">");
    // Last, so that `&amp;lt;` becomes `&lt;`.
    text.replace("&amp;", "&")
}

/// A new issue, pull request or comment. (https://docs.github.com/en/webhooks/webhook-events-and-payloads)
fn github(headers: &HeaderMap, event: &Value) -> Option<ChatMessage> {
    let is_new = matches!(text(&event["action"]), "created" | "opened");
    if !is_new || event["sender"]["type"] == "Bot" {
        return None;
    }
    let subjects = [&event["issue"], &event["pull_request"]];
    let subject = subjects.into_iter().find(|subject| subject.is_object())?;
    let text = match &event["comment"] {
        Value::Null => [text(&subject["title"]), text(&subject["body"])].join("\n\n"),
        comment => text(&comment["body"]).to_owned(),
    };
    Some(ChatMessage {
        id: headers.get("x-github-delivery")?.to_str().ok()?.to_owned(),
        text: text.trim_end().to_owned(),
        session: subject["html_url"].as_str()?.to_owned(),
        reply_to: json!({"comments_url": subject["comments_url"]}),
    })
}

/// All texts in a notification.
/// (https://developers.facebook.com/docs/whatsapp/cloud-api/webhooks/payload-examples)
fn whatsapp(body: &Value) -> Vec<ChatMessage> {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let changes = list(&body["entry"]);
    let changes = changes.iter().flat_map(|entry| list(&entry["changes"]));
    let messages = changes.flat_map(|change| {
        let own_number = change["value"]["metadata"]["phone_number_id"].clone();
        let messages = list(&change["value"]["messages"]).into_iter();
        messages.map(move |message| (own_number.clone(), message))
    });
    let message = |(own_number, message): (Value, Value)| {
        let texts = [
            "/text/body",
            "/image/caption",
            "/video/caption",
            "/document/caption",
            "/button/text",
            "/interactive/button_reply/title",
            "/interactive/list_reply/title",
        ];
        let mut texts = texts.into_iter().filter_map(|place| message.pointer(place));
        let id = message["id"].as_str()?;
        // Without a sender, nobody can be answered, and no other message belongs to the same conversation.
        let (conversation, mut reply_to) = whatsapp_chat(&message).unwrap_or((id, json!({})));
        let session = [text(&own_number), conversation].join("/");
        reply_to["phone_number_id"] = own_number;
        Some(ChatMessage {
            id: id.to_owned(),
            text: texts.next()?.as_str()?.to_owned(),
            session,
            reply_to,
        })
    };
    messages.filter_map(message).collect()
}

/// Returns the id of the group or person that a message is from, and the fields that send an answer there.
///
/// Messages of people with a username can lack their phone number. If it is there, it names the session: WhatsApp withholds it
/// only after 30 days without messages, and by then the session has usually expired.
/// (https://developers.facebook.com/documentation/business-messaging/whatsapp/business-scoped-user-ids,
/// https://developers.facebook.com/documentation/business-messaging/whatsapp/webhooks/reference/messages/group)
fn whatsapp_chat(message: &Value) -> Option<(&str, Value)> {
    let field = |name: &str| message[name].as_str().filter(|id| !id.is_empty());
    if let Some(group) = field("group_id") {
        return Some((group, json!({"recipient_type": "group", "to": group})));
    }
    if let Some(number) = field("from") {
        return Some((number, json!({ "to": number })));
    }
    field("from_user_id").map(|user| (user, json!({ "recipient": user })))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(service: ChatService, event: &Value) -> Vec<(String, String, Value)> {
        let headers = [("x-github-delivery", "d1")];
        let headers = headers.map(|(name, value)| {
            let name = name.parse::<hyper::header::HeaderName>();
            (name.expect("a name"), value.parse().expect("a value"))
        });
        let messages = messages(service, &headers.into_iter().collect(), event).into_iter();
        let fields = |message: ChatMessage| {
            let id = format!("{} {}", message.id, message.session);
            (id, message.text, message.reply_to)
        };
        messages.map(fields).collect()
    }

    #[test]
    fn slack_sends_messages_mentions_and_what_programs_say() {
        let event = |event: Value| json!({"type": "event_callback", "event": event});
        let message =
            json!({"type": "message", "channel": "C1", "ts": "1.5", "user": "U1", "text": "hi"});
        let with = |fields: Value| {
            let mut message = message.clone();
            for (name, value) in fields.as_object().expect("fields") {
                message[name] = value.clone();
            }
            found(ChatService::Slack, &event(message))
        };
        let expected = |id: &str, text: &str, thread: Option<&str>| {
            let reply_to = json!({"channel": "C1", "thread_ts": thread});
            vec![(id.to_owned(), text.to_owned(), reply_to)]
        };
        assert_eq!(
            with(json!({})),
            expected("C1/1.5 C1/1.5", "hi", Some("1.5"))
        );
        assert_eq!(
            with(json!({"channel_type": "im"})),
            expected("C1/1.5 C1/", "hi", None)
        );
        let mention = json!({
            "type": "app_mention", "thread_ts": "1.1",
            "text": "<@U2> a &lt; b &amp;&amp; c &gt; d, &amp;lt; &quot; <@U3>",
        });
        assert_eq!(
            with(mention),
            expected(
                "C1/1.5 C1/1.1",
                "a < b && c > d, &lt; &quot; <@U3>",
                Some("1.1")
            )
        );
        for ignored in [
            json!({"bot_id": "B1"}),
            json!({"subtype": "message_changed"}),
            json!({"type": "reaction_added"}),
            json!({"text": null}),
            json!({"channel": null}),
            json!({"ts": null}),
        ] {
            assert_eq!(with(ignored.clone()), [], "{ignored}");
        }
    }

    #[test]
    fn only_the_mention_of_the_app_is_removed() {
        for (kind, is_bot, text, expected) in [
            ("message", true, "<@APP> hi", "hi"),
            (
                "message",
                true,
                "<@BEN> needs access",
                "<@BEN> needs access",
            ),
            (
                "message",
                false,
                "<@BEN> needs access",
                "<@BEN> needs access",
            ),
            (
                "app_mention",
                true,
                "<@BEN> asks <@APP>",
                "<@BEN> asks <@APP>",
            ),
        ] {
            let event = json!({"type": kind, "channel": "C1", "ts": "1.5", "text": text});
            let installation = json!({"user_id": "APP", "is_bot": is_bot});
            let body = json!({"event": event, "authorizations": [installation]});
            assert_eq!(found(ChatService::Slack, &body)[0].1, expected);
        }
    }

    #[test]
    fn a_caption_in_whatsapp_is_a_message() {
        for kind in ["image", "video", "document"] {
            let message = json!({"from": "1", "id": "a", "type": kind, kind: {"caption": "hi"}});
            let body = json!({"entry": [{"changes": [{"value": {"messages": [message]}}]}]});
            assert_eq!(found(ChatService::WhatsApp, &body)[0].1, "hi");
        }
    }

    #[test]
    fn github_sends_comments_and_new_issues() {
        let issue = json!({"html_url": "https://x/1", "comments_url": "https://x/1/comments", "title": "t", "body": "b"});
        let reply_to = json!({"comments_url": "https://x/1/comments"});
        let comment = json!({"body": "hi"});
        for (event, text) in [
            (
                json!({"action": "created", "issue": issue, "comment": comment}),
                Some("hi"),
            ),
            (json!({"action": "opened", "issue": issue}), Some("t\n\nb")),
            (
                json!({"action": "opened", "pull_request": issue}),
                Some("t\n\nb"),
            ),
            (
                json!({"action": "edited", "issue": issue, "comment": comment}),
                None,
            ),
            (
                json!({"action": "created", "issue": issue, "comment": comment, "sender": {"type": "Bot"}}),
                None,
            ),
            (json!({"zen": "Design for failure."}), None),
        ] {
            let expected =
                text.map(|text| ("d1 https://x/1".into(), text.into(), reply_to.clone()));
            let found = found(ChatService::GitHub, &event).pop();
            assert_eq!(found, expected, "{event}");
        }
    }

    #[test]
    fn whatsapp_sends_several_messages_at_once() {
        let value = json!({
            "metadata": {"phone_number_id": "7"},
            "messages": [
                {"from": "1", "id": "a", "type": "text", "text": {"body": "hi"}},
                {"from": "2", "id": "b", "type": "interactive", "interactive": {"list_reply": {"title": "ho"}}},
                {"from": "3", "id": "c", "type": "sticker"},
            ],
        });
        let statuses = json!({"metadata": {}, "statuses": [{"id": "d"}]});
        let body = json!({"entry": [{"changes": [{"value": value}, {"value": statuses}]}]});
        let to = |number: &str| json!({"phone_number_id": "7", "to": number});
        assert_eq!(
            found(ChatService::WhatsApp, &body),
            [
                ("a 7/1".to_owned(), "hi".to_owned(), to("1")),
                ("b 7/2".to_owned(), "ho".to_owned(), to("2")),
            ]
        );
    }

    #[test]
    fn each_person_and_each_group_in_whatsapp_has_a_session_and_gets_its_own_answers() {
        for (sender, session, reply_to) in [
            (
                json!({"from": "1", "from_user_id": "US.5"}),
                "7/1",
                json!({"to": "1"}),
            ),
            (
                json!({"from_user_id": "US.5"}),
                "7/US.5",
                json!({"recipient": "US.5"}),
            ),
            (
                json!({"from": "1", "from_user_id": "US.5", "group_id": "Y2F"}),
                "7/Y2F",
                json!({"recipient_type": "group", "to": "Y2F"}),
            ),
            (json!({"from": ""}), "7/a", json!({})),
            (json!({}), "7/a", json!({})),
        ] {
            let (mut message, mut reply_to) = (sender.clone(), reply_to);
            (message["id"], message["text"]) = (json!("a"), json!({"body": "hi"}));
            reply_to["phone_number_id"] = json!("7");
            let value = json!({"metadata": {"phone_number_id": "7"}, "messages": [message]});
            let body = json!({"entry": [{"changes": [{"value": value}]}]});
            let expected = (format!("a {session}"), "hi".to_owned(), reply_to);
            assert_eq!(found(ChatService::WhatsApp, &body), [expected], "{sender}");
        }
    }
}
