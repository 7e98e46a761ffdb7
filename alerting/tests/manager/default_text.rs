//! A notification whose template fails, or whose content is rejected, is sent with the default text.

use std::sync::Arc;

use alerting::manager::notification::Notification;
use alerting::manager::receivers::exchange::{ReceiverResponse, Step};
use alerting::manager::receivers::step;
use alerting::manager::{Outcome, default_templates};
use serde_json::{Value, json};

use crate::receivers::{answer, no_file, notification};

/// Every kind of receiver that has texts, with `BAD` in place of a template.
const KINDS: [(&str, &str); 17] = [
    ("slack_configs", "{api_url: 'http://a.test', channel: BAD, actions: [{type: button, text: BAD, url: x}]}"),
    ("email_configs", "{to: a@test, from: b@test, smarthost: 'mail.test:25', headers: {Subject: BAD, X-Team: BAD}}"),
    ("pagerduty_configs", "{routing_key: k, severity: BAD, details: {a: BAD}}"),
    ("opsgenie_configs", "{api_key: k, priority: BAD, responders: [{type: team, name: BAD}]}"),
    ("victorops_configs", "{api_key: k, routing_key: r, custom_fields: {a: BAD}}"),
    ("pushover_configs", "{user_key: u, token: t, priority: BAD}"),
    ("telegram_configs", "{bot_token: t, chat_id: 1, message: BAD}"),
    ("discord_configs", "{webhook_url: 'http://a.test', content: BAD}"),
    ("webex_configs", "{room_id: r, message: BAD, http_config: {authorization: {credentials: c}}}"),
    ("msteams_configs", "{webhook_url: 'http://a.test', summary: BAD}"),
    ("msteamsv2_configs", "{webhook_url: 'http://a.test', title: BAD}"),
    ("mattermost_configs", "{webhook_url: 'http://a.test', attachments: [{text: BAD}], priority: {priority: BAD}}"),
    ("rocketchat_configs", "{token: t, token_id: i, fields: [{title: a, value: BAD}]}"),
    ("wechat_configs", "{api_secret: s, corp_id: c, message: BAD}"),
    ("sns_configs", "{topic_arn: 'arn:aws:sns:eu:1:t', sigv4: {access_key: a, secret_key: s}, attributes: {a: BAD}}"),
    ("jira_configs", "{api_url: 'http://a.test', project: P, issue_type: Bug, labels: [BAD], fields: {a: BAD}}"),
    ("webhook_configs", "{url: 'http://a.test', payload: {text: BAD}}"),
];

/// Sends as the server does. Returns the requests, each with its key, and the outcome. The service first responds with `refusals`.
fn send(mut notification: Notification, mut refusals: Vec<ReceiverResponse>) -> (Vec<(String, String)>, Outcome) {
    let (mut sent, mut answers) = (Vec::new(), Vec::new());
    loop {
        let (text, success) = match step(&notification, &answers, &no_file) {
            Step::End(outcome) => return (sent, outcome),
            Step::DefaultText(fault) => {
                assert_eq!(notification.text_fault, None, "once only");
                (notification, answers) = (notification.with_default_text(fault), Vec::new());
                continue;
            }
            Step::Mail(mail) => (String::from_utf8_lossy(&mail.message).replace("=\r\n", ""), ReceiverResponse::MailTaken),
            Step::Request(request) => {
                assert_eq!(request.header("Idempotency-Key"), Some(notification.key().as_str()));
                let query = request.url.split_once('?').map_or("", |(_, query)| query);
                let text = format!("{query}{}", String::from_utf8_lossy(&request.body));
                (text, answer(200, &json!({"ok": true, "success": true, "access_token": "t"})))
            }
        };
        sent.push((notification.key(), text));
        answers.push(if refusals.is_empty() { success } else { refusals.remove(0) });
    }
}

fn last_body(sent: &[(String, String)]) -> Value {
    serde_json::from_str(&sent.last().unwrap().1).unwrap()
}

#[test]
fn every_kind_sends_the_default_text_when_a_template_fails() {
    for (list, settings) in KINDS {
        let (sent, outcome) = send(notification(list, &settings.replace("BAD", "'{{ .NoSuchField }}'"), false), Vec::new());
        let text = &sent.last().unwrap_or_else(|| panic!("{list}: {outcome:?}")).1;
        assert!(matches!(outcome, Outcome::Done { .. }), "{list}: {outcome:?}");
        assert!(["FIRING", "Disk", "NoSuchField", "slow"].iter().all(|part| text.contains(part)), "{list}: {text}");
    }
}

#[test]
fn a_payload_that_fails_only_with_max_alerts_gets_the_default_text() {
    let settings = "{url: 'http://a.test', max_alerts: 2, payload: {text: '{{ (index .Alerts 2).Status }}'}}";
    let mut three = notification("webhook_configs", settings, false);
    three.alerts = vec![three.alerts[0].clone(); 3];
    let (sent, outcome) = send(three, Vec::new());
    assert!(matches!(outcome, Outcome::Done { .. }) && sent[0].1.contains("FIRING"), "{sent:?}: {outcome:?}");
}

#[test]
fn the_default_text_needs_no_template_and_is_none() {
    let mut fires = notification("slack_configs", "{api_url: 'http://a.test', channel: '#{{ .CommonLabels.severity }}'}", false);
    fires.world.templates = alerting::manager::notification::CurrentTemplates::new(Arc::new(
        default_templates([("own", r#"{{ define "__subject" }}{{ index .Alerts 7 }}{{ end }}"#)]).unwrap(),
    ));
    Arc::make_mut(&mut fires.alerts[0].alert).annotations.put("summary", "{{ \"a\" }} \\ ä\n`".to_owned());
    let message = last_body(&send(fires, Vec::new()).0);
    assert_eq!((&message["channel"], &message["attachments"][0]["title"]), (&json!("#critical"), &json!("[FIRING:1] Disk critical")));
    assert!(message["attachments"][0]["text"].as_str().unwrap().contains("firing: Disk (severity=critical): {{ \"a\" }} \\ ä\n`"));
}

#[test]
fn refused_content_is_followed_by_the_default_text_with_a_key_of_its_own() {
    let refusal = || answer(400, &json!({"errors": ["bad value"]}));
    let pagerduty = |severity: &str| notification("pagerduty_configs", &format!("{{routing_key: k, severity: {severity}}}"), false);
    let (sent, outcome) = send(pagerduty("page"), vec![refusal()]);
    let (first, second) = (last_body(&sent[..1]), last_body(&sent));
    assert!(matches!(outcome, Outcome::Done { .. }) && sent[0].0 != sent[1].0 && sent[1].1.contains("bad value"), "{sent:?}");
    assert_eq!((&second["payload"]["severity"], &second["dedup_key"]), (&json!("error"), &first["dedup_key"]));
    assert_eq!(last_body(&send(pagerduty("critical"), vec![refusal()]).0)["payload"]["severity"], "critical");
    let (sent, outcome) = send(pagerduty("page"), vec![refusal(), refusal()]);
    assert!(sent.len() == 2 && matches!(outcome, Outcome::Refused { .. }));

    let telegram = notification("telegram_configs", "{bot_token: t, chat_id: 1, message: '<b>open'}", false);
    assert_eq!(last_body(&send(telegram, vec![refusal()]).0)["parse_mode"], Value::Null);
    let slack = || notification("slack_configs", "{app_token: t, channel: a}", false);
    assert_eq!(send(slack(), vec![answer(200, &json!({"ok": false, "error": "invalid_attachments"}))]).0.len(), 2);
    let mail = notification("email_configs", "{to: a@test, from: b@test, smarthost: 'mail.test:25'}", false);
    let (sent, _) = send(mail, vec![ReceiverResponse::MailRefused("552 too large".to_owned())]);
    assert!(sent[1].1.contains("552 too large") && !sent[1].1.contains("text/html"), "{}", sent[1].1);
}

#[test]
fn what_another_text_cannot_mend_is_refused() {
    let slack = notification("slack_configs", "{api_url: 'http://a.test'}", false);
    let webhook = notification("webhook_configs", "{url: 'http://a.test'}", false);
    let nowhere = notification("email_configs", "{to: '{{ .NoSuchField }}', from: b@test, smarthost: 'mail.test:25'}", false);
    for (notification, status, requests) in [(slack, 403, 1), (webhook, 400, 1), (nowhere, 200, 0)] {
        let (sent, outcome) = send(notification, vec![answer(status, &json!({}))]);
        assert!(sent.len() == requests && matches!(outcome, Outcome::Refused { .. }), "{sent:?}: {outcome:?}");
    }
}

#[test]
fn the_newest_alert_is_among_the_few_that_a_webhook_gets() {
    let mut fires = notification("webhook_configs", "{url: 'http://a.test'}", false);
    fires.alerts = vec![fires.alerts[0].clone(); 50];
    let newest = Arc::make_mut(&mut fires.alerts[49].alert);
    (newest.starts_ms, newest.generator_url) = (newest.starts_ms + 1, "http://newest.test".to_owned());
    let body = last_body(&send(fires, vec![answer(413, &json!({}))]).0);
    assert_eq!(body["alerts"][0]["generatorURL"], "http://newest.test");
}

#[test]
fn a_few_large_alerts_do_not_keep_the_others_from_a_webhook() {
    for count in [3, 30] {
        let mut fires = notification("webhook_configs", "{url: 'http://a.test'}", false);
        let (small, mut large) = (fires.alerts[0].clone(), fires.alerts[0].clone());
        Arc::make_mut(&mut large.alert).labels.put("long", "x".repeat(60_000));
        large.bytes = large.alert.bytes();
        fires.alerts = [vec![large; count], vec![small]].concat();
        let body = last_body(&send(fires, vec![answer(413, &json!({}))]).0);
        assert_eq!((body["alerts"].as_array().unwrap().len(), &body["truncatedAlerts"]), (1, &json!(count)));
        assert!(body.to_string().len() < 10_000);
    }
}

#[test]
fn a_group_whose_firing_alerts_are_all_large_is_not_reported_as_resolved() {
    let mut fires = notification("webhook_configs", "{url: 'http://a.test'}", false);
    fires.alerts = vec![fires.alerts[0].clone(); 3];
    (fires.alerts[0].bytes, fires.alerts[1].bytes, fires.alerts[2].firing) = (60_000, 60_000, false);
    let body = last_body(&send(fires, vec![answer(413, &json!({}))]).0);
    assert_eq!((&body["status"], &body["truncatedAlerts"]), (&json!("firing"), &json!(1)));
}

#[test]
fn very_many_alerts_make_a_short_text_that_counts_them() {
    let many = |list: &str, settings: &str| {
        let mut fires = notification(list, settings, false);
        fires.alerts = vec![fires.alerts[0].clone(); 500];
        fires
    };
    let message = last_body(&send(many("telegram_configs", "{bot_token: t, chat_id: 1}"), Vec::new()).0);
    let text = message["text"].as_str().unwrap();
    assert!(text.len() < 1600 && text.starts_with("[FIRING:500] Disk") && text.contains(" more\n"), "{text}");
    let body = last_body(&send(many("webhook_configs", "{url: 'http://a.test'}"), vec![answer(413, &json!({}))]).0);
    assert_eq!((body["alerts"].as_array().unwrap().len(), &body["truncatedAlerts"]), (10, &json!(490)));
}

#[test]
fn the_templates_of_a_message_share_one_budget() {
    // Each is within the limits of one rendering. The last is cheap, like an address.
    let mut templates = vec!["{{ range 500000 }}{{ end }}ok"; 30];
    templates.push("{{ .Status }}");
    let settings = json!({"url": "http://a.test", "payload": {"texts": templates}}).to_string();
    let (sent, outcome) = send(notification("webhook_configs", &settings, false), Vec::new());
    assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");
    let body = last_body(&sent);
    assert_eq!((body["texts"][0].as_str(), body["texts"][30].as_str()), (Some("ok"), Some("firing")));
    assert!(body["texts"][29].as_str().unwrap().contains("all templates together"), "{body}");
}
