//! Sends email over SMTP (RFC 5321), with the receiver's TLS settings.

use std::sync::LazyLock;
use std::time::Duration;

use alerting::manager::config::http::TlsConfig;
use alerting::manager::receivers::exchange::ReceiverResponse;
use alerting::manager::receivers::mail::{Encryption, Login, Mail, Mechanism};
use alerting::manager::receivers::secrets::Secrets;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lettre::address::Envelope;
use lettre::transport::smtp::authentication::{Credentials, Mechanism as Offered};
use lettre::transport::smtp::client::AsyncSmtpConnection;
use lettre::transport::smtp::extension::ClientId;
use tokio::net::TcpStream;

use super::mail_session;
use super::secret_files::SecretFiles;
use crate::fairness::OutgoingQuota;
use crate::web_client::destinations::Destinations;

/// Reply codes for a message that is too large or rejected by a content filter.
const CONTENT_CODES: [&str; 3] = ["550", "552", "554"];
/// Reply codes of a server that has understood a login (RFC 4954). The text of others is not shown: it may repeat a part of the command.
const LOGIN_CODES: [&str; 6] = ["432", "454", "530", "534", "535", "538"];
const LOG_IN: &str = "log in at the mail server";
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Delivers one mail.
pub async fn send(mail: &Mail, tls: &TlsConfig, files: &SecretFiles, destinations: Destinations, timeout: Duration) -> ReceiverResponse {
    match tokio::time::timeout(timeout, deliver(mail, tls, files, destinations)).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(cause)) => ReceiverResponse::NoAnswer(cause),
        Err(_) => ReceiverResponse::NoAnswer(format!("the mail server did not accept the mail within {timeout:?}")),
    }
}

async fn deliver(mail: &Mail, tls: &TlsConfig, files: &SecretFiles, destinations: Destinations) -> Result<ReceiverResponse, String> {
    let envelope = envelope(mail)?;
    let port = mail.port.parse().map_err(|_| format!("{:?} is not a valid SMTP port; write host:port with a number", mail.port))?;
    static QUOTA: LazyLock<OutgoingQuota> = LazyLock::new(OutgoingQuota::default);
    let addresses = destinations.resolve(&mail.host, port, &QUOTA).await.map_err(|error| format!("look up {}: {error}", mail.host))?;
    let stream = TcpStream::connect(&addresses[..]).await.map_err(|error| format!("reach the mail server: {error}"))?;
    let tls = (mail.encryption != Encryption::None).then(|| files.tls_config(tls)).transpose()?;
    let session = mail_session::open(stream, mail, tls.as_ref()).await?;
    let mechanisms = session.mechanisms.clone();
    let connection = AsyncSmtpConnection::connect_with_transport(Box::new(session), &ClientId::Domain(mail.hello.clone())).await;
    let mut connection = connection.map_err(|error| described("greet the mail server", &error))?;
    let (mut action, mut secrets) = ("send the mail", Secrets::default());
    if let Some(login) = &mail.login {
        // As in Alertmanager: if the relay offers no authentication, the message is sent without it.
        match mechanisms.as_str() {
            "" => action = "send the mail without a login, as the server offers none (many do only with require_tls: true)",
            mechanisms => secrets = log_in(&mut connection, login, mechanisms).await?,
        }
    }
    if let Err(error) = connection.send(&envelope, &mail.message).await {
        let is_about_content = error.status().is_some_and(|code| CONTENT_CODES.contains(&code.to_string().as_str()));
        let cause = format!("{action}: {}", secrets.quote(error.to_string().as_bytes()));
        return if is_about_content { Ok(ReceiverResponse::MailRefused(cause)) } else { Err(cause) };
    }
    // The message is accepted. A timeout while waiting for the reply to QUIT would send it again.
    tokio::spawn(tokio::time::timeout(QUIT_TIMEOUT, async move { connection.quit().await }));
    Ok(ReceiverResponse::MailTaken)
}

fn envelope(mail: &Mail) -> Result<Envelope, String> {
    let address = |text: &String| text.parse().map_err(|error| format!("{text:?}: {error}"));
    let to = mail.to.iter().map(address).collect::<Result<_, String>>()?;
    Envelope::new(Some(address(&mail.from)?), to).map_err(|error| error.to_string())
}

/// Returns what later errors must not quote.
async fn log_in(connection: &mut AsyncSmtpConnection, login: &Login, mechanisms: &str) -> Result<Secrets, String> {
    let (proof, answer) = match login.choose(mechanisms)? {
        Mechanism::Plain => {
            let proof = STANDARD.encode(format!("{}\0{}\0{}", login.identity, login.user, login.password));
            (proof.clone(), connection.command(format!("AUTH PLAIN {proof}\r\n")).await)
        }
        Mechanism::Login => {
            let credentials = Credentials::new(login.user.clone(), login.password.clone());
            (STANDARD.encode(&login.password), connection.auth(&[Offered::Login], &credentials).await)
        }
        Mechanism::CramMd5 => {
            let challenge = connection.command("AUTH CRAM-MD5\r\n").await.map_err(|error| described(LOG_IN, &error))?;
            let challenge = STANDARD.decode(challenge.first_word().unwrap_or_default());
            let challenge = challenge.map_err(|_| "the mail server's challenge for CRAM-MD5 is not base64")?;
            let proof = STANDARD.encode(login.cram_md5(&challenge));
            (proof.clone(), connection.command(format!("{proof}\r\n")).await)
        }
    };
    let secrets = Secrets::new([proof.as_str(), &login.password]);
    let Err(error) = answer else { return Ok(secrets) };
    Err(match error.status().map(|code| code.to_string()) {
        Some(code) if !LOGIN_CODES.contains(&code.as_str()) => format!("{LOG_IN}: it answered with code {code}"),
        None if error.is_response() => format!("{LOG_IN}: its answer is incomplete or not valid SMTP"),
        _ => secrets.quote(described(LOG_IN, &error).as_bytes()),
    })
}

fn described(action: &str, error: &lettre::transport::smtp::Error) -> String {
    format!("{action}: {error}")
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    /// A server with these lines after `EHLO` and this reply to a message. Returns the verbs of the commands that it received.
    async fn relay(listener: TcpListener, greeting: &str, verdict: &str) -> Vec<String> {
        let (reader, mut writer) = listener.accept().await.unwrap().0.into_split();
        let (mut lines, mut commands, mut is_in_mail) = (BufReader::new(reader).lines(), Vec::new(), false);
        writer.write_all(b"220 relay\r\n").await.unwrap();
        while let Ok(Some(line)) = lines.next_line().await {
            let word = line.split(' ').next().unwrap().to_owned();
            let answer = match (is_in_mail, word.as_str()) {
                (true, ".") => verdict,
                (true, _) => continue,
                (false, "EHLO") => greeting,
                (false, "MAIL") if greeting.starts_with('5') && !commands.iter().any(|command| command == "HELO") => "503 greet first",
                (false, "AUTH") if verdict.contains("LOGIN") => &verdict.replace("LOGIN", &line).replace("CUT", &line[..25]),
                (false, "AUTH") => "235 welcome",
                (false, "DATA") => "354 go on",
                (false, "QUIT") if verdict.ends_with("now silent") => continue,
                (false, _) => "250 fine",
            };
            is_in_mail = word == "DATA";
            commands.push(word);
            let _ = writer.write_all(format!("{answer}\r\n").as_bytes()).await;
        }
        commands
    }

    /// Returns the result, and whether the client authenticated.
    async fn send_with_password(greeting: &str, verdict: &str) -> (ReceiverResponse, bool) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mail = Mail {
            host: "127.0.0.1".into(),
            port: listener.local_addr().unwrap().port().to_string(),
            hello: "localhost".into(),
            encryption: Encryption::None,
            login: Some(Login { user: "tern".into(), password: "secret".into(), secret: String::new(), identity: String::new() }),
            from: "a@example.org".into(),
            to: vec!["b@example.org".into()],
            message: b"Subject: a\r\n\r\nb".to_vec(),
        };
        let (tls, files, destinations) = (TlsConfig::default(), SecretFiles::Refused, Destinations::Any);
        let (answer, commands) =
            tokio::join!(send(&mail, &tls, &files, destinations, Duration::from_secs(60)), relay(listener, greeting, verdict));
        (answer, commands.iter().any(|command| command == "AUTH"))
    }

    #[tokio::test]
    async fn there_is_a_login_only_where_the_server_offers_one() {
        assert_eq!(send_with_password("250-relay\r\n250 AUTH PLAIN", "250 taken").await, (ReceiverResponse::MailTaken, true));
        assert_eq!(send_with_password("250-relay\r\n250 STARTTLS", "250 taken").await, (ReceiverResponse::MailTaken, false));
        let (answer, _) = send_with_password("250-relay\r\n250 AUTH NTLM", "250 taken").await;
        assert!(matches!(&answer, ReceiverResponse::NoAnswer(cause) if cause.contains("NTLM")), "{answer:?}");
    }

    #[tokio::test]
    async fn an_error_does_not_repeat_the_login() {
        for (verdict, end) in [
            ("535 no: LOGIN, secret", "no: AUTH PLAIN xxxxx, xxxxx"),
            ("500 LOGIN CUT", "with code 500"),
            ("what is LOGIN", "not valid SMTP"),
            ("451 not with secret", "not with xxxxx"),
        ] {
            let (answer, _) = send_with_password("250-relay\r\n250 AUTH PLAIN", verdict).await;
            assert!(matches!(&answer, ReceiverResponse::NoAnswer(cause) if cause.ends_with(end)), "{answer:?}");
        }
    }

    #[tokio::test]
    async fn a_mail_is_delivered_although_quit_gets_no_reply() {
        assert_eq!(send_with_password("250 relay", "250 taken, now silent").await, (ReceiverResponse::MailTaken, false));
    }

    #[tokio::test]
    async fn a_server_that_rejects_ehlo_is_greeted_with_helo() {
        assert_eq!(send_with_password("502 not implemented", "250 taken").await, (ReceiverResponse::MailTaken, false));
    }

    #[tokio::test]
    async fn a_refusal_of_the_content_is_told_from_other_failures() {
        assert!(matches!(send_with_password("250 relay", "552 too large").await.0, ReceiverResponse::MailRefused(_)));
        assert!(matches!(send_with_password("250 relay", "451 later").await.0, ReceiverResponse::NoAnswer(_)));
    }

    /// Accepts one message, only after STARTTLS.
    async fn serve(listener: TcpListener, server: tls::WebTls) -> std::io::Result<()> {
        let mut plain = BufReader::new(listener.accept().await?.0);
        for reply in ["220 hello\r\n", "250-mail\r\n250 STARTTLS\r\n"] {
            plain.write_all(reply.as_bytes()).await?;
            plain.read_line(&mut String::new()).await?;
        }
        plain.write_all(b"220 go ahead\r\n").await?;
        let mut lines = BufReader::new(server.accept(plain.into_inner()).await?).lines();
        while let Some(line) = lines.next_line().await? {
            let reply = match line.as_str() {
                "the message" => continue,
                "DATA" => "354 go ahead\r\n",
                _ => "250 ok\r\n",
            };
            lines.get_mut().write_all(reply.as_bytes()).await?;
        }
        Ok(())
    }

    #[tokio::test]
    async fn starttls_trusts_a_certificate_that_is_given_as_its_own_authority() {
        let now = Duration::from_millis(crate::clock::now_ms().unsigned_abs());
        let (authority, _) = tls::Authority::create("test", now).expect("an authority");
        let [own, other] = [(); 2].map(|()| authority.issue("mail", vec!["127.0.0.1".to_owned()]).expect("issued"));
        let folder = tempfile::tempdir().expect("a folder");
        let (certificate, key) = (folder.path().join("certificate"), folder.path().join("key"));
        std::fs::write(&certificate, &own.certificate).and(std::fs::write(&key, own.key)).expect("written");
        for (ca, is_taken) in [(own.certificate, true), (other.certificate, false)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let mail = Mail {
                host: "127.0.0.1".to_owned(),
                port: listener.local_addr().expect("an address").port().to_string(),
                hello: "tern".to_owned(),
                encryption: Encryption::Required,
                login: None,
                from: "a@b.test".to_owned(),
                to: vec!["c@d.test".to_owned()],
                message: b"the message".to_vec(),
            };
            tokio::spawn(serve(listener, tls::WebTls::open(certificate.clone(), key.clone(), None).expect("usable")));
            let answer =
                send(&mail, &TlsConfig { ca, ..TlsConfig::default() }, &SecretFiles::Refused, Destinations::Any, Duration::from_secs(60))
                    .await;
            assert_eq!(answer == ReceiverResponse::MailTaken, is_taken, "{answer:?}");
        }
    }
}
