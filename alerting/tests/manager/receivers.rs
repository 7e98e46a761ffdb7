//! The requests of every kind of receiver, checked against its service's documentation, and the handling of responses.

use std::collections::BTreeMap;

use alerting::manager::Outcome;
use alerting::manager::alert::PostedAlert;
use alerting::manager::notification::Notification;
use alerting::manager::receivers::exchange::{HttpResponse, ReceiverResponse, Request, Step};
use alerting::manager::receivers::mail::{Encryption, Mail};
use alerting::manager::receivers::step;
use model::labels::LabelSet;
use serde_json::{Value, json};

use crate::world::{START_MS, World};

/// The notification that a receiver with these settings gets about one alert; `is_over`: when the alert has ended.
pub fn notification(list: &str, settings: &str, is_over: bool) -> Notification {
    let config = format!(
        "route: {{receiver: r, group_by: [alertname], group_wait: 1s, group_interval: 1s}}\nreceivers: [{{name: r, {list}: [{settings}]}}]"
    );
    let mut world = World::new(&config);
    let text = |text: &str| text.to_owned();
    let labels = LabelSet::from([(text("alertname"), text("Disk")), (text("severity"), text("critical"))]);
    let annotations = LabelSet::from([(text("summary"), text("It is <full> & \"slow\""))]);
    let alert = |ends_ms| PostedAlert {
        labels: labels.clone(),
        annotations: annotations.clone(),
        starts_ms: Some(START_MS),
        ends_ms,
        generator_url: text("http://prometheus.test/graph"),
        evaluated_ms: None,
    };
    world.manager.take([alert(None)], START_MS);
    let mut sent = world.manager.tick(START_MS + 1000).remove(0);
    if is_over {
        world.manager.outcome(&sent.id, Outcome::Done { memory: sent.memory.clone() }, START_MS + 1000);
        world.manager.take([alert(Some(START_MS + 1500))], START_MS + 1500);
        sent = world.manager.tick(START_MS + 2000).remove(0);
    }
    sent
}

/// A data centre fails, and its group has thousands of alerts.
#[test]
fn a_mail_about_very_many_alerts_is_about_some_of_them() {
    let mut notification = notification("email_configs", "{to: a@test, from: b@test, smarthost: 'mail.test:25'}", false);
    let first = notification.alerts.remove(0);
    let alert = |number: usize| {
        let mut alert = first.clone();
        std::sync::Arc::make_mut(&mut alert.alert)
            .labels
            .extend((0..12).map(|label| (format!("label_{label}"), format!("value {number} of {label}"))));
        alert.firing = number % 100 == 7;
        alert
    };
    notification.alerts = (0..5_000).map(alert).collect();
    let Step::Mail(mail) = step(&notification, &[], &no_file) else { panic!("a mail") };
    let text = String::from_utf8_lossy(&mail.message).replace("=\r\n", "");
    assert!(text.contains("[FIRING:50]"), "all that fire are there");
    assert!(text.contains("more alerts of this group are not shown here"));
}

pub fn no_file(name: &str) -> Result<String, String> {
    Err(format!("there is no {name}"))
}

fn request(notification: &Notification, answers: &[ReceiverResponse]) -> Request {
    match step(notification, answers, &no_file) {
        Step::Request(request) => {
            assert_eq!(request.header("Idempotency-Key"), Some(notification.id.key.as_str()));
            assert_eq!(request.header("User-Agent"), Some("Alertmanager/0.34.0"));
            request
        }
        other => panic!("{other:?}"),
    }
}

fn body(request: &Request) -> Value {
    serde_json::from_slice(&request.body).unwrap()
}

fn outcome(notification: &Notification, answers: &[ReceiverResponse]) -> Outcome {
    match step(notification, answers, &no_file) {
        Step::End(outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

pub fn answer(status: u16, body: &Value) -> ReceiverResponse {
    let headers = BTreeMap::from([("content-type".to_owned(), "application/json; charset=utf-8".to_owned())]);
    ReceiverResponse::Http(HttpResponse { status, headers, body: body.to_string().into_bytes(), ..HttpResponse::default() })
}

fn is_done(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Done { .. })
}

fn is_retried(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Retry { .. })
}

const SUBJECT: &str = "[FIRING:1] Disk (critical)";
const LINK: &str = "http://tern.test/#/alerts?receiver=r";

#[test]
fn webhook() {
    let fires = notification("webhook_configs", "{url: 'http://a.test/{{ .CommonLabels.severity }}'}", false);
    let sent = request(&fires, &[]);
    assert_eq!((sent.method, sent.url.as_str(), sent.header("Content-Type")), ("POST", "http://a.test/critical", Some("application/json")));
    let message = body(&sent);
    assert_eq!(message["alerts"][0]["endsAt"], "0001-01-01T00:00:00Z");
    assert_eq!(message["alerts"][0]["startsAt"], "2027-01-15T08:00:00Z");
    assert_eq!(message["notification_reason"], "first notification");
    assert_eq!(message["commonLabels"], json!({"alertname": "Disk", "severity": "critical"}));
    assert!(is_done(&outcome(&fires, &[answer(204, &json!({}))])));
    assert!(is_retried(&outcome(&fires, &[answer(500, &json!({}))])));
    assert!(is_retried(&outcome(&fires, &[ReceiverResponse::NoAnswer("timeout".to_owned())])));
    assert!(matches!(outcome(&fires, &[answer(429, &json!({}))]), Outcome::Refused { .. }));

    let own =
        notification("webhook_configs", "{url: 'http://a.test', payload: {n: '{{ len .Alerts }}', list: ['{{ .Status }}'], k: 1}}", true);
    assert_eq!(body(&request(&own, &[])), json!({"n": 1, "list": ["resolved"], "k": 1}));
}

#[test]
fn a_payload_has_at_most_max_alerts() {
    let mut three = notification("webhook_configs", "{url: 'http://a.test', max_alerts: 2, payload: {n: '{{ len .Alerts }}'}}", false);
    three.alerts = vec![three.alerts[0].clone(); 3];
    assert_eq!(body(&request(&three, &[])), json!({"n": 2}));
}

#[test]
fn slack() {
    let fires = notification(
        "slack_configs",
        "{app_token: xoxb, channel: '#a', fields: [{title: a, value: '{{ .Status }}'}], short_fields: true}",
        false,
    );
    let sent = request(&fires, &[]);
    assert_eq!((sent.url.as_str(), sent.header("Authorization")), ("https://slack.com/api/chat.postMessage", Some("Bearer xoxb")));
    let message = body(&sent);
    assert_eq!((&message["channel"], &message["attachments"][0]["title"]), (&json!("#a"), &json!(SUBJECT)));
    assert_eq!(message["attachments"][0]["color"], "danger");
    assert_eq!(message["attachments"][0]["title_link"], LINK);
    assert_eq!(message["attachments"][0]["fields"], json!([{"title": "a", "value": "firing", "short": true}]));
    let taken = outcome(&fires, &[answer(200, &json!({"ok": true, "ts": "1.2", "channel": "C1"}))]);
    assert_eq!(
        taken,
        Outcome::Done { memory: BTreeMap::from([("channel".to_owned(), "C1".to_owned()), ("ts".to_owned(), "1.2".to_owned())]) }
    );
    let refused = outcome(&fires, &[answer(200, &json!({"ok": false, "error": "channel_not_found"}))]);
    assert_eq!(refused, Outcome::Refused { cause: "error response from Slack: channel_not_found".to_owned() });
    let text = |text: &str| ReceiverResponse::Http(HttpResponse { status: 200, body: text.as_bytes().to_vec(), ..HttpResponse::default() });
    assert!(is_done(&outcome(&fires, &[text("ok")])) && !is_done(&outcome(&fires, &[text("no_team")])));
}

#[test]
fn slack_changes_the_message_it_has_posted() {
    let settings = "{api_url: 'https://slack.com/api/chat.postMessage', update_message: true, channel: a, \
                    http_config: {authorization: {credentials: x}}}";
    let mut changes = notification("slack_configs", settings, false);
    changes.memory = BTreeMap::from([("ts".to_owned(), "1.2".to_owned()), ("channel".to_owned(), "C1".to_owned())]);
    let sent = request(&changes, &[]);
    assert_eq!(sent.url, "https://slack.com/api/chat.update");
    assert_eq!((&body(&sent)["ts"], &body(&sent)["channel"]), (&json!("1.2"), &json!("C1")));
}

#[test]
fn pagerduty() {
    let fires = notification("pagerduty_configs", "{routing_key: key}", false);
    let sent = request(&fires, &[]);
    assert_eq!(sent.url, "https://events.pagerduty.com/v2/enqueue");
    let event = body(&sent);
    assert_eq!(
        (&event["event_action"], &event["routing_key"], &event["payload"]["severity"]),
        (&json!("trigger"), &json!("key"), &json!("error"))
    );
    assert_eq!(event["dedup_key"].as_str().unwrap().len(), 64);
    assert_eq!(event["payload"]["summary"], SUBJECT);
    assert_eq!(
        (&event["payload"]["custom_details"]["num_firing"], &event["payload"]["custom_details"]["firing"][0]["status"]),
        (&json!(1), &json!("firing"))
    );
    assert!(is_retried(&outcome(&fires, &[answer(429, &json!({}))])));
    let over = notification("pagerduty_configs", "{routing_key: key}", true);
    assert_eq!(
        (&body(&request(&over, &[]))["event_action"], &body(&request(&over, &[]))["dedup_key"]),
        (&json!("resolve"), &event["dedup_key"])
    );

    let old = notification("pagerduty_configs", "{service_key: key}", false);
    let sent = request(&old, &[]);
    assert_eq!((&body(&sent)["event_type"], &body(&sent)["service_key"]), (&json!("trigger"), &json!("key")));
    assert!(is_retried(&outcome(&old, &[answer(403, &json!({}))])));

    let long = format!("{{routing_key: key, details: {{x: '{}'}}}}", "x".repeat(600_000));
    let cut = body(&request(&notification("pagerduty_configs", &long, false), &[]));
    assert!(cut.to_string().len() < 512_000 && cut["payload"]["custom_details"]["error"].is_string());
}

#[test]
fn opsgenie() {
    let settings = "{api_key: key, tags: 'x, y', update_alerts: true, \
                    responders: [{name: 'a,b', type: teams}, {id: '{{ .CommonLabels.none }}', type: user}]}";
    let fires = notification("opsgenie_configs", settings, false);
    let sent = request(&fires, &[]);
    assert_eq!((sent.url.as_str(), sent.header("Authorization")), ("https://api.opsgenie.com/v2/alerts", Some("GenieKey key")));
    let alert = body(&sent);
    assert_eq!(alert["responders"], json!([{"name": "a", "type": "team"}, {"name": "b", "type": "team"}]));
    assert_eq!((&alert["tags"], &alert["details"]["severity"]), (&json!(["x", "y"]), &json!("critical")));
    let taken = answer(202, &json!({}));
    let alias = alert["alias"].as_str().unwrap();
    let second = request(&fires, std::slice::from_ref(&taken));
    assert_eq!((second.method, second.url), ("PUT", format!("https://api.opsgenie.com/v2/alerts/{alias}/message?identifierType=alias")));
    assert!(is_done(&outcome(&fires, &vec![taken.clone(); 3])));
    assert!(is_retried(&outcome(&fires, &[answer(429, &json!({}))])));
    let over = notification("opsgenie_configs", settings, true);
    assert_eq!(request(&over, &[]).url, format!("https://api.opsgenie.com/v2/alerts/{alias}/close?identifierType=alias"));
    assert!(is_done(&outcome(&over, &[taken])));
}

#[test]
fn victorops() {
    let fires = notification(
        "victorops_configs",
        "{api_key: key, routing_key: team, message_type: odd, custom_fields: {a: '{{ .Status }}'}}",
        false,
    );
    let sent = request(&fires, &[]);
    assert_eq!(sent.url, "https://alert.victorops.com/integrations/generic/20131114/alert/key/team");
    assert_eq!((&body(&sent)["message_type"], &body(&sent)["a"]), (&json!("CRITICAL"), &json!("firing")));
    let over = notification("victorops_configs", "{api_key: key, routing_key: team}", true);
    assert_eq!(body(&request(&over, &[]))["message_type"], "RECOVERY");
}

#[test]
fn teams() {
    let fires = notification("msteamsv2_configs", "{webhook_url: 'http://a.test/x'}", false);
    let card = body(&request(&fires, &[]));
    let content = &card["attachments"][0]["content"];
    assert_eq!(
        (&card["type"], &content["type"], &content["body"][0]["color"]),
        (&json!("message"), &json!("AdaptiveCard"), &json!("Attention"))
    );
    assert_eq!(content["body"][0]["text"], SUBJECT);
    let over = notification("msteams_configs", "{webhook_url: 'http://a.test/x'}", true);
    assert_eq!(
        (&body(&request(&over, &[]))["@context"], &body(&request(&over, &[]))["themeColor"]),
        (&json!("http://schema.org/extensions"), &json!("2DC72D"))
    );
}

#[test]
fn telegram() {
    let fires = notification("telegram_configs", "{bot_token: '1:a', chat_id: -5, message: '{{ .CommonAnnotations.summary }}'}", false);
    let sent = request(&fires, &[]);
    assert_eq!(sent.url, "https://api.telegram.org/bot1:a/sendMessage");
    let message = body(&sent);
    assert_eq!((&message["chat_id"], &message["parse_mode"]), (&json!("-5"), &json!("HTML")));
    assert!(message["text"].as_str().unwrap().contains("&lt;full&gt;"), "{message}");
    let busy = answer(429, &json!({"ok": false, "parameters": {"retry_after": 3}}));
    assert!(matches!(outcome(&fires, &[busy]), Outcome::Retry { after_ms: Some(3000), .. }));
    assert!(is_retried(&outcome(&fires.with_default_text("refused".to_owned()), &[answer(400, &json!({}))])));
}

#[test]
fn pushover() {
    let fires = notification("pushover_configs", "{user_key: u, token: t, message: ' ', ttl: 1h}", false);
    let sent = request(&fires, &[]);
    assert!(sent.url.starts_with("https://api.pushover.net/1/messages.json?token=t&user=u&title=%5BFIRING%3A1%5D+Disk"), "{}", sent.url);
    for part in ["message=%28no+details%29", "priority=2", "retry=60", "expire=3600", "ttl=3600"] {
        assert!(sent.url.contains(part), "{part} is not in {}", sent.url);
    }
}

#[test]
fn discord_and_webex() {
    let long = format!("{{webhook_url: 'http://a.test/x', title: '{}', username: bot}}", "x".repeat(300));
    let message = body(&request(&notification("discord_configs", &long, false), &[]));
    assert_eq!(message["embeds"][0]["title"].as_str().unwrap().chars().count(), 256);
    assert_eq!(
        (&message["embeds"][0]["color"], &message["username"], &message["content"]),
        (&json!(10_038_562), &json!("bot"), &json!(""))
    );
    let webex = notification("webex_configs", "{room_id: r1, http_config: {authorization: {credentials: token}}}", false);
    let sent = request(&webex, &[]);
    assert_eq!((sent.url.as_str(), sent.header("Authorization")), ("https://webexapis.com/v1/messages", Some("Bearer token")));
    assert_eq!(body(&sent)["roomId"], "r1");
}

#[test]
fn sns() {
    let settings = "{topic_arn: 'arn:aws:sns:eu-west-1:1:t.fifo', sigv4: {access_key: AK, secret_key: SK}, attributes: {a: b}}";
    let fires = notification("sns_configs", settings, false);
    let sent = request(&fires, &[]);
    assert_eq!(sent.url, "https://sns.eu-west-1.amazonaws.com/");
    let form = String::from_utf8(sent.body.clone()).unwrap();
    for part in
        ["Action=Publish", "TopicArn=arn%3Aaws%3Asns%3Aeu-west-1%3A1%3At.fifo", "MessageGroupId=", "MessageAttributes.entry.1.Name=a"]
    {
        assert!(form.contains(part), "{part} is not in {form}");
    }
    assert!(sent.header("Authorization").unwrap().starts_with("AWS4-HMAC-SHA256 Credential=AK/20270115/eu-west-1/sns/aws4_request"));

    let odd = notification("sns_configs", "{topic_arn: 'arn:aws:sns:other.test/:1:t', sigv4: {access_key: AK, secret_key: SK}}", false);
    assert!(matches!(step(&odd, &[], &no_file), Step::End(Outcome::Refused { cause }) if cause.contains("region not configured")));

    let role = notification("sns_configs", "{phone_number: '+1', sigv4: {region: r, access_key: AK, secret_key: SK, role_arn: x}}", false);
    assert_eq!(request(&role, &[]).url, "https://sts.r.amazonaws.com/");
    let credentials =
        "<Credentials><AccessKeyId>A2</AccessKeyId><SecretAccessKey>S2</SecretAccessKey><SessionToken>T2</SessionToken></Credentials>";
    let credentials =
        ReceiverResponse::Http(HttpResponse { status: 200, body: credentials.as_bytes().to_vec(), ..HttpResponse::default() });
    assert_eq!(request(&role, &[credentials]).header("X-Amz-Security-Token"), Some("T2"));
}

#[test]
fn jira() {
    let settings = "{api_url: 'https://x.atlassian.net/rest/api/2/', project: P, issue_type: Bug, resolve_transition: Close, \
                    http_config: {basic_auth: {username: u, password: p}}}";
    let fires = notification("jira_configs", settings, false);
    let search = request(&fires, &[]);
    assert_eq!(
        (search.url.as_str(), search.header("Authorization")),
        ("https://x.atlassian.net/rest/api/3/search/jql", Some("Basic dTpw"))
    );
    let hash = fires.incident();
    assert!(body(&search)["jql"].as_str().unwrap().contains(&format!("labels=\"ALERT{{{hash}}}\"")));
    let nothing = answer(200, &json!({"issues": []}));
    let creation = request(&fires, std::slice::from_ref(&nothing));
    assert_eq!((creation.method, creation.url.as_str()), ("POST", "https://x.atlassian.net/rest/api/2/issue"));
    assert_eq!(
        (&body(&creation)["fields"]["project"], &body(&creation)["fields"]["priority"]["name"]),
        (&json!({"key": "P"}), &json!("High"))
    );
    assert!(is_done(&outcome(&fires, &[nothing.clone(), answer(201, &json!({}))])));
    let page = ReceiverResponse::Http(HttpResponse { status: 200, body: b"<html>".to_vec(), ..HttpResponse::default() });
    assert!(matches!(outcome(&fires, &[page]), Outcome::Refused { .. }), "the issue may exist");
    let fixed = notification("jira_configs", &settings.replace("project: P", "project: P, summary: {enable_update: false}"), false);
    assert_eq!(body(&request(&fixed, std::slice::from_ref(&nothing)))["fields"]["summary"], body(&creation)["fields"]["summary"]);
    let lost = ReceiverResponse::NoAnswer("timeout".to_owned());
    assert!(matches!(outcome(&fires, &[nothing.clone(), lost]), Outcome::Refused { .. }), "a repeated creation would double the issue");

    let over = notification("jira_configs", settings, true);
    assert!(is_done(&outcome(&over, &[nothing])));
    let found = answer(200, &json!({"issues": [{"key": "P-1", "fields": {"status": {"statusCategory": {"key": "new"}}}}]}));
    let changed = answer(204, &Value::Null);
    assert_eq!(request(&over, std::slice::from_ref(&found)).url, "https://x.atlassian.net/rest/api/2/issue/P-1");
    assert_eq!(request(&over, &[found.clone(), changed.clone()]).method, "GET");
    let transitions = answer(200, &json!({"transitions": [{"id": "7", "name": "Close"}]}));
    let moving = request(&over, &[found, changed, transitions]);
    assert_eq!(body(&moving), json!({"transition": {"id": "7"}}));
}

#[test]
fn incidentio_rocketchat_mattermost() {
    let incidentio = notification("incidentio_configs", "{url: 'http://a.test/x', alert_source_token: t}", false);
    let sent = request(&incidentio, &[]);
    assert_eq!((sent.header("Authorization"), &body(&sent)["version"]), (Some("Bearer t"), &json!("1")));
    assert!(is_retried(&outcome(&incidentio, &[answer(429, &json!({}))])));
    let mut large = incidentio.clone();
    large.alerts = vec![incidentio.alerts[0].clone(); 3_000];
    large.alerts[0].firing = false;
    let cut = body(&request(&large, &[]));
    assert_eq!((&cut["status"], &cut["truncatedAlerts"]), (&json!("firing"), &json!(2_999)), "the first alert alone has resolved");

    let rocketchat = notification("rocketchat_configs", "{token: t, token_id: i, channel: '#a'}", false);
    let sent = request(&rocketchat, &[]);
    assert_eq!(
        (sent.url.as_str(), sent.header("X-Auth-Token"), sent.header("X-User-Id")),
        ("https://open.rocket.chat/api/v1/chat.postMessage", Some("t"), Some("i"))
    );
    assert_eq!(body(&sent)["attachments"][0]["color"], "red");
    assert!(!is_done(&outcome(&rocketchat, &[answer(200, &json!({"success": false}))])));

    let mattermost = notification(
        "mattermost_configs",
        "{webhook_url: 'http://a.test/x', priority: {priority: Important, requested_ack: true, persistent_notifications: true}}",
        false,
    );
    let message = body(&request(&mattermost, &[]));
    assert_eq!(message["priority"], json!({"priority": "important", "requested_ack": true}));
    assert_eq!(message["attachments"][0]["title"], SUBJECT);
}

#[test]
fn wechat() {
    assert!(answer(200, &json!({"access_token": "t"})).has_token());
    assert!(!answer(200, &json!({"errcode": -1})).has_token(), "it would be cached for two hours");
    let fires = notification("wechat_configs", "{api_secret: s, corp_id: c, to_user: u}", false);
    let token = request(&fires, &[]);
    assert_eq!((token.method, token.url.as_str()), ("GET", "https://qyapi.weixin.qq.com/cgi-bin/gettoken?corpid=c&corpsecret=s"));
    assert!(token.reusable_ms > 0);
    let given = answer(200, &json!({"access_token": "T"}));
    let sent = request(&fires, std::slice::from_ref(&given));
    assert_eq!(
        (sent.url.as_str(), &body(&sent)["touser"]),
        ("https://qyapi.weixin.qq.com/cgi-bin/message/send?access_token=T", &json!("u"))
    );
    assert!(is_done(&outcome(&fires, &[given.clone(), answer(200, &json!({"errcode": 0}))])));
    let over = answer(200, &json!({"errcode": 42001, "errmsg": "expired"}));
    assert_eq!(request(&fires, &[given.clone(), over.clone()]).reusable_ms, 0, "a new token, not the one that is over");
    assert!(is_retried(&outcome(&fires, &[given.clone(), over.clone(), given, over])));
}

fn mail(notification: &Notification) -> Mail {
    match step(notification, &[], &no_file) {
        Step::Mail(mail) => *mail,
        other => panic!("{other:?}"),
    }
}

#[test]
fn email() {
    let settings = "{to: 'Ops <a@b.test>, c@d.test', from: tern@b.test, smarthost: 'mail.test:587', text: 'über', \
                    headers: {x-team: db}, auth_username: u, auth_password: p, threading: {enabled: true, thread_by_date: none}}";
    let fires = notification("email_configs", settings, false);
    let sent = mail(&fires);
    assert_eq!((sent.to.as_slice(), sent.encryption), (&["a@b.test".to_owned(), "c@d.test".to_owned()][..], Encryption::Required));
    let message = String::from_utf8(sent.message).unwrap();
    for part in [
        &format!("Subject: {SUBJECT}\r\n"),
        "X-Team: db\r\n",
        "To: Ops <a@b.test>, c@d.test\r\n",
        "MIME-Version: 1.0\r\n\r\n",
        "Date: Fri, 15 Jan 2027 08:00:01 +0000\r\n",
        "=C3=BCber",
        "&lt;full&gt;",
        "References: <alert-",
    ] {
        assert!(message.contains(part), "{part:?} is not in\n{message}");
    }
    assert!(message.find("text/plain").unwrap() < message.find("text/html").unwrap(), "the preferred part is last");
    assert!(is_done(&outcome(&fires, &[ReceiverResponse::MailTaken])));
    assert!(is_retried(&outcome(&fires, &[ReceiverResponse::NoAnswer("550 no such user".to_owned())])));
    let implicit = notification("email_configs", "{to: a@b.test, from: x@y.test, smarthost: 'mail.test:465'}", false);
    assert_eq!(mail(&implicit).encryption, Encryption::Implicit);
}

#[test]
fn secrets_in_files_are_read_for_each_notification() {
    let fires = notification("pagerduty_configs", "{routing_key_file: /run/key}", false);
    let read = |file: &str| Ok(format!("{file}-content\n"));
    let Step::Request(sent) = step(&fires, &[], &read) else { panic!() };
    assert_eq!(body(&sent)["routing_key"], "/run/key-content");
    assert!(is_retried(&outcome(&fires, &[])), "the file may come back");
}

#[test]
fn a_service_cannot_fill_the_store_through_its_responses() {
    let (notification, long) = (notification("slack_configs", "{api_url: 'http://slack.test/'}", false), "x".repeat(100_000));
    for is_ok in [true, false] {
        let body = json!({"ok": is_ok, "ts": long, "channel": long, "error": long}).to_string().into_bytes();
        let headers = [("content-type".to_owned(), "application/json".to_owned())].into();
        let outcome = step(
            &notification,
            &[ReceiverResponse::Http(HttpResponse { status: 200, headers, body, ..HttpResponse::default() })],
            &no_file,
        );
        assert!(matches!(outcome, Step::End(_)) && format!("{outcome:?}").len() < 3000);
    }
}

#[test]
fn a_request_names_the_secrets_in_its_body_as_they_are_sent() {
    for (list, settings) in [
        ("pagerduty_configs", "{routing_key: 'key-{{ .Status }}'}"),
        ("pagerduty_configs", "{service_key: key-firing}"),
        ("pushover_configs", "{user_key: 'key-{{ .Status }}', token: other}"),
        ("pushover_configs", "{user_key: other, token_file: file}"),
    ] {
        let next = step(&notification(list, settings, false), &[], &|_| Ok("key-firing\n".to_owned()));
        assert!(matches!(next, Step::Request(request) if request.secrets.contains(&"key-firing".to_owned())), "{settings}");
    }
}

#[test]
fn an_error_with_status_200_does_not_repeat_secrets() {
    let echo = json!({"access_token": "t", "errcode": 1, "errmsg": "no s3cret-key", "error": "no s3cret-key"});
    for (list, settings, requests) in [
        ("slack_configs", "{api_url: 'http://slack.test/'}", 1),
        ("rocketchat_configs", "{token: a, token_id: b}", 1),
        ("wechat_configs", "{api_secret: a, corp_id: b}", 2),
    ] {
        let ReceiverResponse::Http(echo) = answer(200, &echo) else { panic!("a response") };
        let secrets = alerting::manager::receivers::secrets::Secrets::new(["s3cret-key"]);
        let answers = vec![ReceiverResponse::Http(HttpResponse { secrets, ..echo }); requests];
        let outcome = outcome(&notification(list, settings, false), &answers);
        assert!(matches!(&outcome, Outcome::Refused { cause } if cause.ends_with("no xxxxx")), "{outcome:?}");
    }
}
