//! Turns Ansible's settings for one host into a login. Each setting is used or named. No value is shown: it may be secret.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// Letters of the options of ssh that take a value.
const WITH_VALUE: &str = "BDEFIJLOPQRSWbceilmopw";
/// Letters of the options that only say how to reach the host and to log in.
const PASSED: &str = "46BCFIJKTabcikmx";
/// Keys of `-o` that mgmt sets itself, or that would disturb its session.
const OWN_KEYS: &str = "batchmode clearallforwardings dynamicforward forkafterauthentication forwardagent forwardx11 \
                        localforward loglevel remotecommand remoteforward requesttty sessiontype stdinnull";

/// Why a setting is not used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unused {
    Unreadable,
    HostKeys,
    Password,
    Become,
    Transport,
    Other,
    /// A variable that has nothing to do with the login.
    Variable,
}

impl Unused {
    fn of(name: &str) -> Self {
        let has = |parts: &[&str]| parts.iter().any(|part| name.contains(part));
        match name {
            "transport" | "ansible_connection" => Self::Transport,
            _ if has(&["become", "sudo", "_su_"]) => Self::Become,
            _ if has(&["host_key"]) => Self::HostKeys,
            _ if has(&["pass", "private_key"]) => Self::Password,
            _ => Self::Other,
        }
    }

    pub(super) const fn remedy(self) -> &'static str {
        match self {
            Self::Unreadable => {
                "mgmt cannot read templates, vault values or unclosed quotes: write the plain value, or \
                 set IdentityFile and ProxyJump in ~/.ssh/config"
            }
            Self::HostKeys => {
                "Secrets are encrypted for host keys, so only StrictHostKeyChecking in ~/.ssh/config applies"
            }
            Self::Password => {
                "ssh prompts for passwords; without a terminal, use ssh-agent, or IdentityFile in ~/.ssh/config"
            }
            Self::Become => {
                "mgmt always becomes root, with sudo; it asks for the password, or reads --sudo-password-file"
            }
            Self::Transport => "mgmt only connects over SSH; exclude other hosts with --on",
            Self::Other => "If they are needed to log in, set them in ~/.ssh/config",
            Self::Variable => "Declare them as `values` in the site",
        }
    }
}

/// How Ansible would log in to a host.
#[derive(Debug, Default)]
pub(super) struct AnsibleLogin {
    pub(super) host: Option<String>,
    pub(super) user: Option<String>,
    pub(super) port: Option<String>,
    /// Further ones for ssh.
    pub(super) arguments: Vec<String>,
    pub(super) unused: BTreeSet<(Unused, String)>,
}

/// The settings that nothing has used so far.
struct Settings {
    variables: BTreeMap<String, Value>,
    config: BTreeMap<String, Value>,
}

/// `None` for a template or a vault.
fn plain_text(value: &Value) -> Option<String> {
    // Ansible wraps what a script or a plug-in has supplied.
    match value.get("__ansible_unsafe").unwrap_or(value) {
        Value::String(text) if !text.contains("{{") && !text.contains("{%") => Some(text.clone()),
        value @ (Value::Number(_) | Value::Bool(_)) => Some(value.to_string()),
        _ => None,
    }
}

/// Whether a setting asks for what mgmt does anyway.
fn is_usual(name: &str, value: &Value) -> bool {
    let text = plain_text(value).unwrap_or_default().to_lowercase();
    matches!(
        (name.trim_start_matches("ansible_"), &*text),
        ("connection" | "transport", "ssh" | "smart" | "ansible.builtin.ssh")
            | ("become" | "host_key_checking" | "ssh_host_key_checking", "true" | "yes")
            | ("become_method", "sudo" | "ansible.builtin.sudo")
            | ("become_user", "root")
            | ("ask_pass" | "become_ask_pass", "false")
    )
}

impl Settings {
    /// The name and the plain text of a setting. `ansible_ssh_X` beats `ansible_X`, which beats the configuration.
    fn remove(&mut self, key: &str, variables: &[&str]) -> Option<(String, Option<String>)> {
        let mut found = Vec::from_iter(self.config.remove_entry(key));
        found.extend(variables.iter().filter_map(|name| self.variables.remove_entry(&format!("ansible_{name}"))));
        let (name, value) = found.into_iter().rfind(|(_, value)| !value.is_null())?;
        Some((name, plain_text(&value))).filter(|(_, text)| text.as_deref() != Some(""))
    }

    /// A setting without which the login would lead somewhere else.
    fn remove_vital(&mut self, key: &str, variables: &[&str], ssh_key: &str) -> Result<Option<String>, String> {
        let refusal = |name| {
            format!("{name} is a template or a vault: write its plain value, or move it to {ssh_key} in ~/.ssh/config")
        };
        self.remove(key, variables).map(|(name, text)| text.ok_or_else(|| refusal(name))).transpose()
    }
}

impl AnsibleLogin {
    /// Goes through the settings in the order in which Ansible passes them, because for ssh the first value counts.
    pub(super) fn new(variables: BTreeMap<String, Value>, config: BTreeMap<String, Value>) -> Result<Self, String> {
        let mut settings = Settings { variables, config };
        let mut login =
            Self { host: settings.remove_vital("host", &["host", "ssh_host"], "HostName")?, ..Self::default() };
        login.add(settings.remove("ssh_args", &["ssh_args"]), shlex::split);
        login.port = login.port.or(settings.remove_vital("port", &["port", "ssh_port"], "Port")?);
        login.user = login.user.or(settings.remove_vital("remote_user", &["user", "ssh_user"], "User")?);
        let key = settings.remove("private_key_file", &["private_key_file", "ssh_private_key_file"]);
        login.add(key, |file| Some(vec![format!("-oIdentityFile=\"{file}\"")]));
        let timeout = settings.remove("timeout", &["timeout", "ssh_timeout"]);
        login.add(timeout, |seconds| Some(vec![format!("-oConnectTimeout={seconds}")]));
        for name in ["ssh_common_args", "ssh_extra_args"] {
            login.add(settings.remove(name, &[name]), shlex::split);
        }
        for (name, _) in settings.config.into_iter().filter(|(name, value)| !is_usual(name, value)) {
            login.unused.insert((Unused::of(&name), name));
        }
        for (name, _) in settings.variables.into_iter().filter(|(name, value)| !is_usual(name, value)) {
            login
                .unused
                .insert((if name.starts_with("ansible_") { Unused::of(&name) } else { Unused::Variable }, name));
        }
        Ok(login)
    }

    fn add(&mut self, setting: Option<(String, Option<String>)>, words: fn(&str) -> Option<Vec<String>>) {
        let Some((name, text)) = setting else { return };
        let Some(options) = text.as_deref().and_then(words).and_then(parse_options) else {
            self.unused.insert((Unused::Unreadable, name));
            return;
        };
        for (letter, value) in options {
            if let Err((why, option)) = self.add_option(letter, value) {
                self.unused.insert((why, format!("{option} in {name}")));
            }
        }
    }

    fn add_option(&mut self, letter: char, argument: Option<String>) -> Result<(), (Unused, String)> {
        let (text, separators) = (argument.as_deref().unwrap_or_default().trim(), ['=', ' ', '\t']);
        let (key, value) = match letter {
            'o' => text.split_once(separators).unwrap_or((text, "")),
            'l' => ("user", text),
            'p' => ("port", text),
            _ if PASSED.contains(letter) => ("", text),
            _ => return Err((Unused::Other, format!("-{letter}"))),
        };
        let value = value.trim_start_matches(separators).trim_matches('"');
        match (&*key.to_lowercase(), &*value.to_lowercase()) {
            ("user", _) => _ = self.user.get_or_insert_with(|| value.to_owned()),
            ("port", _) => _ = self.port.get_or_insert_with(|| value.to_owned()),
            ("stricthostkeychecking", "no" | "off" | "false") | ("userknownhostsfile", "/dev/null" | "none") => {
                return Err((Unused::HostKeys, key.to_owned()));
            }
            (lower, _) if OWN_KEYS.split(' ').any(|own| own == lower) => return Err((Unused::Other, key.to_owned())),
            _ => self.arguments.extend([format!("-{letter}")].into_iter().chain(argument)),
        }
        Ok(())
    }
}

/// Reads words as ssh does. `None` if one is no option, or lacks its value.
fn parse_options(words: Vec<String>) -> Option<Vec<(char, Option<String>)>> {
    let (mut words, mut options) = (words.into_iter(), Vec::new());
    while let Some(word) = words.next() {
        let mut letters = word.strip_prefix('-')?.chars();
        while let Some(letter) = letters.next() {
            let value = match letters.as_str() {
                _ if !WITH_VALUE.contains(letter) => None,
                "" => Some(words.next()?),
                _ => Some(letters.by_ref().collect()),
            };
            options.push((letter, value));
        }
    }
    Some(options)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn each_setting_is_used_or_named() {
        let cases = [
            (
                json!({"ansible_port": 1, "ansible_ssh_port": 2, "ansible_become": "yes"}),
                json!({"remote_user": "a", "port": 3}),
            ),
            (
                json!({"ansible_user": "a", "ansible_port": 1, "ansible_ssh_extra_args": "-p2"}),
                json!({"ssh_args": "-o 'User b'"}),
            ),
            (json!({"ansible_private_key_file": "~/a b"}), json!({"private_key_file": "c", "timeout": 40})),
            (json!({"ansible_ssh_args": "-ACJ b -oStrictHostKeyChecking=no"}), json!({"become_method": "su"})),
            (
                json!({"ansible_ssh_args": "-J {{ b }}", "ansible_password": "x", "ntp": 1}),
                json!({"ssh_extra_args": "b"}),
            ),
            (json!({"ansible_user": {"__ansible_vault": "x"}}), json!({})),
        ];
        let show = |(variables, config)| match AnsibleLogin::new(
            from_value(variables).unwrap(),
            from_value(config).unwrap(),
        ) {
            Ok(it) => format!("{:?} {:?} [{}] {:?}", it.user, it.port, it.arguments.join(" "), it.unused),
            Err(why) => why,
        };
        expect_test::expect![[r#"
            Some("a") Some("2") [] {}
            Some("b") Some("1") [] {}
            None None [-o IdentityFile="~/a b" -o ConnectTimeout=40] {}
            None None [-C -J b] {(HostKeys, "StrictHostKeyChecking in ansible_ssh_args"), (Become, "become_method"), (Other, "-A in ansible_ssh_args")}
            None None [] {(Unreadable, "ansible_ssh_args"), (Unreadable, "ssh_extra_args"), (Password, "ansible_password"), (Variable, "ntp")}
            ansible_user is a template or a vault: write its plain value, or move it to User in ~/.ssh/config"#]]
        .assert_eq(&cases.map(show).join("\n"));
    }
}
