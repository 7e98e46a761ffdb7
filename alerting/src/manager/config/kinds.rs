//! Receivers for people: email, chat and phone. Fields, defaults and errors are those of Alertmanager 0.34.

use std::collections::BTreeMap;

use super::http::{HttpConfig, TlsConfig};
use super::setting::{GoDuration, Secret, no_validation, one_of, settings, template};
use super::url::{HostPort, SecretUrl, Url};

fn webhook_url(inline: bool, file: &str) -> Result<(), String> {
    if !inline && file.is_empty() {
        return Err("one of webhook_url or webhook_url_file must be configured".to_owned());
    }
    one_of("webhook_url", inline, file)
}

settings! {
    /// `email_configs`.
    Email, "email_configs", check_email, {
        send_resolved: bool = false,
        to: String = String::new(),
        from: String = String::new(),
        hello: String = String::new(),
        smarthost: HostPort = HostPort::default(),
        auth_username: String = String::new(),
        auth_password: Secret = Secret::default(),
        auth_password_file: String = String::new(),
        auth_secret: Secret = Secret::default(),
        auth_identity: String = String::new(),
        headers: BTreeMap<String, String> = BTreeMap::new(),
        html: String = template("email.default.html"),
        text: String = String::new(),
        require_tls: Option<bool> = None,
        tls_config: Option<TlsConfig> = None,
    } newer {
        auth_secret_file: String = String::new(),
        force_implicit_tls: Option<bool> = None,
        threading: Threading = Threading::default(),
    }
}

settings! {
    /// `threading`: puts the emails of one group into one thread.
    Threading, "threading", no_validation, {
    } newer {
        enabled: bool = false,
        thread_by_date: String = String::new(),
    }
}

fn check_email(email: &Email) -> Result<(), String> {
    if email.to.is_empty() {
        return Err("missing to address in email config".to_owned());
    }
    let mut names: Vec<String> = email.headers.keys().map(|name| header_name(name)).collect();
    names.sort();
    if let Some(twice) = names.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(format!("duplicate header {:?} in email config; upper and lower case mean the same", twice[0]));
    }
    if email.threading.enabled {
        if let Some(name) = ["References", "In-Reply-To"].iter().find(|name| names.iter().any(|given| given == *name)) {
            return Err(format!("conflicting configuration: threading.enabled conflicts with custom {name} header"));
        }
        if !["none", "daily"].contains(&email.threading.thread_by_date.as_str()) {
            return Err("threading.thread_by_date must be either 'none' or 'daily'".to_owned());
        }
    }
    Ok(())
}

/// The usual spelling of a header's name: `message-id` becomes `Message-Id`.
pub fn header_name(name: &str) -> String {
    let word = |word: &str| {
        let mut characters = word.chars();
        characters.next().map_or(String::new(), |first| first.to_ascii_uppercase().to_string() + &characters.as_str().to_ascii_lowercase())
    };
    name.split('-').map(word).collect::<Vec<_>>().join("-")
}

settings! {
    /// `discord_configs`.
    Discord, "discord_configs", |discord: &Discord| webhook_url(discord.webhook_url.is_some(), &discord.webhook_url_file), {
        send_resolved: bool = true,
        http_config: Option<HttpConfig> = None,
        webhook_url: Option<SecretUrl> = None,
        title: String = template("discord.default.title"),
        message: String = template("discord.default.message"),
    } newer {
        webhook_url_file: String = String::new(),
        content: String = String::new(),
        username: String = String::new(),
        avatar_url: String = String::new(),
    }
}

settings! {
    /// `msteams_configs`: Office 365 connectors, which Microsoft is retiring.
    MsTeams, "msteams_configs", |teams: &MsTeams| webhook_url(teams.webhook_url.is_some(), &teams.webhook_url_file), {
        send_resolved: bool = true,
        http_config: Option<HttpConfig> = None,
        webhook_url: Option<SecretUrl> = None,
        webhook_url_file: String = String::new(),
        title: String = template("msteams.default.title"),
        summary: String = template("msteams.default.summary"),
        text: String = template("msteams.default.text"),
    } newer {
    }
}

settings! {
    /// `msteamsv2_configs`: workflows of Microsoft Teams.
    MsTeamsV2, "msteamsv2_configs", |teams: &MsTeamsV2| webhook_url(teams.webhook_url.is_some(), &teams.webhook_url_file), {
        send_resolved: bool = true,
        http_config: Option<HttpConfig> = None,
        webhook_url: Option<SecretUrl> = None,
        webhook_url_file: String = String::new(),
        title: String = template("msteamsv2.default.title"),
        text: String = template("msteamsv2.default.text"),
    } newer {
    }
}

settings! {
    /// `telegram_configs`.
    Telegram, "telegram_configs", check_telegram, {
        send_resolved: bool = true,
        http_config: Option<HttpConfig> = None,
        api_url: Option<Url> = None,
        bot_token: Secret = Secret::default(),
        chat_id: i64 = 0,
        message: String = template("telegram.default.message"),
        disable_notifications: bool = false,
        parse_mode: String = "HTML".to_owned(),
    } newer {
        bot_token_file: String = String::new(),
        chat_id_file: String = String::new(),
        message_thread_id: i64 = 0,
    }
}

fn check_telegram(telegram: &Telegram) -> Result<(), String> {
    one_of("bot_token", !telegram.bot_token.is_empty(), &telegram.bot_token_file)?;
    if telegram.chat_id == 0 && telegram.chat_id_file.is_empty() {
        return Err("missing chat_id or chat_id_file on telegram_config".to_owned());
    }
    one_of("chat_id", telegram.chat_id != 0, &telegram.chat_id_file)?;
    if !["", "Markdown", "MarkdownV2", "HTML"].contains(&telegram.parse_mode.as_str()) {
        return Err("unknown parse_mode on telegram_config, must be Markdown, MarkdownV2, HTML or empty string".to_owned());
    }
    Ok(())
}

settings! {
    /// `pushover_configs`.
    Pushover, "pushover_configs", check_pushover, {
        send_resolved: bool = true,
        http_config: Option<HttpConfig> = None,
        user_key: Secret = Secret::default(),
        token: Secret = Secret::default(),
        title: String = template("pushover.default.title"),
        message: String = template("pushover.default.message"),
        url: String = template("pushover.default.url"),
        url_title: String = String::new(),
        sound: String = String::new(),
        priority: String = "{{ if eq .Status \"firing\" }}2{{ else }}0{{ end }}".to_owned(),
        retry: GoDuration = GoDuration(60_000),
        expire: GoDuration = GoDuration(3_600_000),
        html: bool = false,
    } newer {
        user_key_file: String = String::new(),
        token_file: String = String::new(),
        device: String = String::new(),
        ttl: GoDuration = GoDuration(0),
        monospace: bool = false,
    }
}

fn check_pushover(pushover: &Pushover) -> Result<(), String> {
    for (name, secret, file) in
        [("user_key", &pushover.user_key, &pushover.user_key_file), ("token", &pushover.token, &pushover.token_file)]
    {
        if secret.is_empty() && file.is_empty() {
            return Err(format!("one of {name} or {name}_file must be configured"));
        }
        one_of(name, !secret.is_empty(), file)?;
    }
    if pushover.html && pushover.monospace {
        return Err("at most one of monospace & html must be configured".to_owned());
    }
    Ok(())
}

settings! {
    /// `webex_configs`.
    Webex, "webex_configs", |webex: &Webex| {
        if webex.room_id.is_empty() {
            return Err("missing room_id on webex_config".to_owned());
        }
        if webex.http_config.as_ref().is_none_or(|http| http.authorization.is_none()) {
            return Err("missing webex_configs.http_config.authorization; the bot's token stands there".to_owned());
        }
        Ok(())
    }, {
        send_resolved: bool = true,
        http_config: Option<HttpConfig> = None,
        api_url: Option<Url> = None,
        message: String = template("webex.default.message"),
        room_id: String = String::new(),
    } newer {
    }
}

settings! {
    /// `wechat_configs`.
    WeChat, "wechat_configs", |wechat: &WeChat| {
        if !["", "text", "markdown"].contains(&wechat.message_type.as_str()) {
            return Err(format!("weChat message type {:?} does not match valid options; write text or markdown", wechat.message_type));
        }
        one_of("api_secret", !wechat.api_secret.is_empty(), &wechat.api_secret_file)
    }, {
        send_resolved: bool = false,
        http_config: Option<HttpConfig> = None,
        api_secret: Secret = Secret::default(),
        corp_id: String = String::new(),
        message: String = template("wechat.default.message"),
        api_url: Option<Url> = None,
        to_user: String = template("wechat.default.to_user"),
        to_party: String = template("wechat.default.to_party"),
        to_tag: String = template("wechat.default.to_tag"),
        agent_id: String = template("wechat.default.agent_id"),
        message_type: String = "text".to_owned(),
    } newer {
        api_secret_file: String = String::new(),
    }
}
