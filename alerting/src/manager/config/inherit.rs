//! Fills in an integration's unset fields from `global`.

use serde_json::Value;
use yaml::setting::FilePath;

use super::chat::{Mattermost, RocketChat, Slack};
use super::global::Global;
use super::http::{Authorization, HttpConfig};
use super::kinds::{Discord, Email, MsTeams, MsTeamsV2, Pushover, Telegram, WeChat, Webex, header_name};
use super::services::{IncidentIo, Jira, NO_INCIDENTIO_TOKEN, OpsGenie, PAGERDUTY_DETAILS, PagerDuty, Sns, VictorOps, Webhook};
use super::setting::{Secret, template};
use super::url::SecretUrl;

/// Applies the global defaults, and fails if a required field is still missing.
pub trait Inherit {
    fn inherit(&mut self, global: &Global) -> Result<(), String>;

    /// Its HTTP client settings.
    fn http(&self) -> Option<&HttpConfig>;
}

/// Implements `Inherit` for kinds with `http_config`: they inherit the global one, and then run their own step.
macro_rules! inherit {
    ($($kind:ident $rest:expr;)*) => {
        $(impl Inherit for $kind {
            fn inherit(&mut self, global: &Global) -> Result<(), String> {
                let rest: fn(&mut $kind, &Global) -> Result<(), String> = $rest;
                rest(self, global)?;
                self.http_config.get_or_insert_with(|| global.http_config.clone());
                Ok(())
            }

            fn http(&self) -> Option<&HttpConfig> {
                self.http_config.as_ref()
            }
        })*
    };
}

inherit! {
    Webhook nothing;
    Discord nothing;
    MsTeams nothing;
    Pushover nothing;
    Sns nothing;
    IncidentIo |incidentio, global| {
        let no_token = incidentio.alert_source_token.is_empty() && incidentio.alert_source_token_file.is_empty();
        if incidentio.http_config.is_none() && no_token && global.http_config.authorization.is_none() {
            return Err(NO_INCIDENTIO_TOKEN.to_owned());
        }
        Ok(())
    };
    MsTeamsV2 |teams, global| {
        if let Some(http) = &mut teams.http_config
            && http.proxy.proxy_url.0.is_empty()
            && !http.proxy.proxy_from_environment
        {
            http.proxy.proxy_url = global.http_config.proxy.proxy_url.clone();
        }
        Ok(())
    };
    PagerDuty |pagerduty, global| {
        pagerduty.url = pagerduty.url.take().or_else(|| global.pagerduty_url.clone());
        if pagerduty.source.is_empty() {
            pagerduty.source = pagerduty.client.clone();
        }
        for (name, text) in PAGERDUTY_DETAILS {
            pagerduty.details.entry(name.to_owned()).or_insert_with(|| Value::from(text));
        }
        Ok(())
    };
    OpsGenie |opsgenie, global| {
        opsgenie.api_url = opsgenie.api_url.take().or_else(|| global.opsgenie_api_url.clone());
        inherit_secret(
            (&mut opsgenie.api_key, &mut opsgenie.api_key_file),
            (&global.opsgenie_api_key, &global.opsgenie_api_key_file),
            "no global OpsGenie API Key set either inline or in a file; set opsgenie_api_key under global or api_key here",
        )
    };
    VictorOps |victorops, global| {
        victorops.api_url = victorops.api_url.take().or_else(|| global.victorops_api_url.clone());
        inherit_secret(
            (&mut victorops.api_key, &mut victorops.api_key_file),
            (&global.victorops_api_key, &global.victorops_api_key_file),
            "no global VictorOps API Key set; set victorops_api_key under global or api_key here",
        )
    };
    Telegram |telegram, global| {
        telegram.api_url = telegram.api_url.take().or_else(|| global.telegram_api_url.clone());
        inherit_secret(
            (&mut telegram.bot_token, &mut telegram.bot_token_file),
            (&global.telegram_bot_token, &global.telegram_bot_token_file),
            "missing bot_token or bot_token_file on telegram_config; set it here or telegram_bot_token under global",
        )
    };
    WeChat |wechat, global| {
        wechat.api_url = wechat.api_url.take().or_else(|| global.wechat_api_url.clone());
        inherit_secret(
            (&mut wechat.api_secret, &mut wechat.api_secret_file),
            (&global.wechat_api_secret, &global.wechat_api_secret_file),
            "no global Wechat Api Secret set either inline or in a file; set wechat_api_secret under global or api_secret here",
        )?;
        inherit_text(&mut wechat.corp_id, &global.wechat_api_corp_id);
        if wechat.message_type.is_empty() {
            wechat.message_type = "text".to_owned();
        }
        if wechat.corp_id.is_empty() {
            return Err("no global Wechat CorpID set; set wechat_api_corp_id under global or corp_id here".to_owned());
        }
        Ok(())
    };
    Webex |webex, global| {
        webex.api_url = webex.api_url.take().or_else(|| global.webex_api_url.clone());
        Ok(())
    };
    Jira |jira, global| {
        jira.api_url = jira.api_url.take().or_else(|| global.jira_api_url.clone());
        if jira.api_url.is_none() {
            return Err("no global Jira Cloud URL set; set jira_api_url under global or api_url here".to_owned());
        }
        for (text, default) in [(&mut jira.summary, "jira.default.summary"), (&mut jira.description, "jira.default.description")] {
            // The long form, with `enable_update` alone.
            if text.template.is_empty() && !text.enable_update {
                text.template = template(default);
            }
        }
        Ok(())
    };
    RocketChat |rocketchat, global| {
        rocketchat.api_url = rocketchat.api_url.take().or_else(|| global.rocketchat_api_url.clone());
        let id = (&global.rocketchat_token_id, &global.rocketchat_token_id_file);
        let token = (&global.rocketchat_token, &global.rocketchat_token_file);
        let pairs = [
            (&mut rocketchat.token_id, &mut rocketchat.token_id_file, id, "TokenID"),
            (&mut rocketchat.token, &mut rocketchat.token_file, token, "Token"),
        ];
        for (inline, file, global, name) in pairs {
            if inline.is_none() && file.is_empty() {
                inline.clone_from(global.0);
                file.clone_from(global.1);
            }
            if inline.is_none() && file.is_empty() {
                return Err(format!("no global Rocketchat {name} set either inline or in a file"));
            }
        }
        Ok(())
    };
    Mattermost |mattermost, global| {
        if mattermost.webhook_url.is_none() && mattermost.webhook_url_file.is_empty() {
            mattermost.webhook_url.clone_from(&global.mattermost_webhook_url);
            mattermost.webhook_url_file.clone_from(&global.mattermost_webhook_url_file);
        }
        if mattermost.webhook_url.is_none() && mattermost.webhook_url_file.is_empty() {
            let missing = "missing webhook_url or webhook_url_file on mattermost_config";
            return Err(format!("{missing}; set it here or mattermost_webhook_url under global"));
        }
        Ok(())
    };
    Slack inherit_slack;
}

#[allow(clippy::unnecessary_wraps)]
fn nothing<T>(_: &mut T, _: &Global) -> Result<(), String> {
    Ok(())
}

fn inherit_text(text: &mut String, global: &str) {
    if text.is_empty() {
        global.clone_into(text);
    }
}

/// A secret and its file are inherited together, so that a receiver's own file overrides a global secret.
fn inherit_secret(local: (&mut Secret, &mut String), global: (&Secret, &String), missing: &str) -> Result<(), String> {
    if local.0.is_empty() && local.1.is_empty() {
        local.0.clone_from(global.0);
        local.1.clone_from(global.1);
    }
    if local.0.is_empty() && local.1.is_empty() { Err(missing.to_owned()) } else { Ok(()) }
}

/// A token becomes the `Authorization` of requests to Slack's API; a webhook needs none. The printed configuration then has no field that
/// amtool 0.25 does not know.
fn inherit_slack(slack: &mut Slack, global: &Global) -> Result<(), String> {
    let own_authorization = slack.http_config.as_ref().is_some_and(|http| http.authorization.is_some());
    if slack.app_token.is_empty()
        && slack.app_token_file.is_empty()
        && !own_authorization
        && slack.api_url.is_none()
        && slack.api_url_file.is_empty()
    {
        slack.app_token.clone_from(&global.slack_app_token);
        slack.app_token_file.clone_from(&global.slack_app_token_file);
    }
    if slack.api_url.is_none() && slack.api_url_file.is_empty() {
        slack.api_url.clone_from(&global.slack_api_url);
        slack.api_url_file.clone_from(&global.slack_api_url_file);
    }
    let has_token = !slack.app_token.is_empty() || !slack.app_token_file.is_empty();
    if slack.api_url.is_none() && slack.api_url_file.is_empty() && !has_token {
        return Err(
            "no Slack API URL nor App token set either inline or in a file; set slack_api_url under global or api_url here".to_owned()
        );
    }
    if !has_token {
        return Ok(());
    }
    let http = slack.http_config.get_or_insert_with(|| global.http_config.clone());
    if http.authorization.is_some() {
        return Err("http authorization can't be set when using Slack App tokens; remove one of the two".to_owned());
    }
    http.authorization = Some(Authorization {
        credentials: std::mem::take(&mut slack.app_token),
        credentials_file: FilePath(std::mem::take(&mut slack.app_token_file).into()),
        ..Authorization::default()
    });
    slack.api_url = slack.app_url.take().or_else(|| global.slack_app_url.clone()).map(SecretUrl);
    slack.api_url_file.clear();
    Ok(())
}

impl Inherit for Email {
    fn inherit(&mut self, global: &Global) -> Result<(), String> {
        if self.smarthost.is_empty() {
            self.smarthost = global.smtp_smarthost.clone();
        }
        if self.smarthost.is_empty() {
            return Err("no global SMTP smarthost set; set smtp_smarthost under global or smarthost here".to_owned());
        }
        inherit_text(&mut self.from, &global.smtp_from);
        if self.from.is_empty() {
            return Err("no global SMTP from set; set smtp_from under global or from here".to_owned());
        }
        inherit_text(&mut self.hello, &global.smtp_hello);
        inherit_text(&mut self.auth_username, &global.smtp_auth_username);
        inherit_text(&mut self.auth_identity, &global.smtp_auth_identity);
        if self.auth_password.is_empty() && self.auth_password_file.is_empty() {
            self.auth_password.clone_from(&global.smtp_auth_password);
            self.auth_password_file.clone_from(&global.smtp_auth_password_file);
        }
        if self.auth_secret.is_empty() && self.auth_secret_file.is_empty() {
            self.auth_secret.clone_from(&global.smtp_auth_secret);
            self.auth_secret_file.clone_from(&global.smtp_auth_secret_file);
        }
        self.require_tls = self.require_tls.or(Some(global.smtp_require_tls));
        self.force_implicit_tls = self.force_implicit_tls.or(global.smtp_force_implicit_tls);
        self.tls_config = self.tls_config.take().or_else(|| global.smtp_tls_config.clone());
        self.headers = std::mem::take(&mut self.headers).into_iter().map(|(name, text)| (header_name(&name), text)).collect();
        for (name, text) in [("Subject", template("email.default.subject")), ("To", self.to.clone()), ("From", self.from.clone())] {
            self.headers.entry(name.to_owned()).or_insert(text);
        }
        Ok(())
    }

    fn http(&self) -> Option<&HttpConfig> {
        None
    }
}
