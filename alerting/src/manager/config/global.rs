//! `global`: defaults for all receivers.

use super::http::{HttpConfig, TlsConfig};
use super::setting::{DurationMs, Secret, one_of, settings};
use super::url::{HostPort, SecretUrl, Url};

/// The URL to which Slack apps post; it is never a webhook URL.
pub const SLACK_APP_URL: &str = "https://slack.com/api/chat.postMessage";

fn url(text: &str) -> Option<Url> {
    Url::new(text).ok()
}

settings! {
    /// `global`.
    Global, "global", check, {
        resolve_timeout: DurationMs = DurationMs(300_000),
        http_config: HttpConfig = HttpConfig::default(),
        smtp_from: String = String::new(),
        smtp_hello: String = "localhost".to_owned(),
        smtp_smarthost: HostPort = HostPort::default(),
        smtp_auth_username: String = String::new(),
        smtp_auth_password: Secret = Secret::default(),
        smtp_auth_password_file: String = String::new(),
        smtp_auth_secret: Secret = Secret::default(),
        smtp_auth_identity: String = String::new(),
        smtp_require_tls: bool = true,
        slack_api_url: Option<SecretUrl> = None,
        slack_api_url_file: String = String::new(),
        pagerduty_url: Option<Url> = url("https://events.pagerduty.com/v2/enqueue"),
        opsgenie_api_url: Option<Url> = url("https://api.opsgenie.com/"),
        opsgenie_api_key: Secret = Secret::default(),
        opsgenie_api_key_file: String = String::new(),
        wechat_api_url: Option<Url> = url("https://qyapi.weixin.qq.com/cgi-bin/"),
        wechat_api_secret: Secret = Secret::default(),
        wechat_api_corp_id: String = String::new(),
        victorops_api_url: Option<Url> = url("https://alert.victorops.com/integrations/generic/20131114/alert/"),
        victorops_api_key: Secret = Secret::default(),
        victorops_api_key_file: String = String::new(),
        telegram_api_url: Option<Url> = url("https://api.telegram.org"),
        webex_api_url: Option<Url> = url("https://webexapis.com/v1/messages"),
    } newer {
        jira_api_url: Option<Url> = None,
        smtp_auth_secret_file: String = String::new(),
        smtp_tls_config: Option<TlsConfig> = None,
        smtp_force_implicit_tls: Option<bool> = None,
        slack_app_token: Secret = Secret::default(),
        slack_app_token_file: String = String::new(),
        slack_app_url: Option<Url> = url(SLACK_APP_URL),
        wechat_api_secret_file: String = String::new(),
        telegram_bot_token: Secret = Secret::default(),
        telegram_bot_token_file: String = String::new(),
        rocketchat_api_url: Option<Url> = url("https://open.rocket.chat/"),
        rocketchat_token: Option<Secret> = None,
        rocketchat_token_file: String = String::new(),
        rocketchat_token_id: Option<Secret> = None,
        rocketchat_token_id_file: String = String::new(),
        mattermost_webhook_url: Option<SecretUrl> = None,
        mattermost_webhook_url_file: String = String::new(),
    }
}

/// A secret that is given both inline and as a file is rejected, even if every receiver has its own.
fn check(global: &Global) -> Result<(), String> {
    let pairs = [
        ("slack_app_token", !global.slack_app_token.is_empty(), &global.slack_app_token_file),
        ("slack_api_url", global.slack_api_url.is_some(), &global.slack_api_url_file),
        ("opsgenie_api_key", !global.opsgenie_api_key.is_empty(), &global.opsgenie_api_key_file),
        ("victorops_api_key", !global.victorops_api_key.is_empty(), &global.victorops_api_key_file),
        ("telegram_bot_token", !global.telegram_bot_token.is_empty(), &global.telegram_bot_token_file),
        ("smtp_auth_password", !global.smtp_auth_password.is_empty(), &global.smtp_auth_password_file),
        ("smtp_auth_secret", !global.smtp_auth_secret.is_empty(), &global.smtp_auth_secret_file),
        ("rocketchat_token", global.rocketchat_token.is_some(), &global.rocketchat_token_file),
        ("rocketchat_token_id", global.rocketchat_token_id.is_some(), &global.rocketchat_token_id_file),
        ("wechat_api_secret", !global.wechat_api_secret.is_empty(), &global.wechat_api_secret_file),
        ("mattermost_webhook_url", global.mattermost_webhook_url.is_some(), &global.mattermost_webhook_url_file),
    ];
    for (name, inline, file) in pairs {
        one_of(name, inline, file)?;
    }
    let app_token = !global.slack_app_token.is_empty() || !global.slack_app_token_file.is_empty();
    let api_url = global.slack_api_url.is_some() || !global.slack_api_url_file.is_empty();
    // Before `slack_app_token` existed, users combined this URL with a token in `http_config`. In a printed configuration the URL is
    // hidden.
    let is_app_url = |url: &SecretUrl| Some(&url.0) == global.slack_app_url.as_ref() || *url == SecretUrl::default();
    let is_app_url = global.slack_api_url.as_ref().is_some_and(is_app_url);
    if app_token && api_url && !is_app_url {
        return Err(
            "at most one of slack_app_token/slack_app_token_file & slack_api_url/slack_api_url_file must be configured; a webhook \
                    needs no token"
                .to_owned(),
        );
    }
    Ok(())
}
