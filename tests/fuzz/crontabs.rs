//! Jobs of the kind `cron`, and crontabs, which users write.
//!
//! An input has a line each for a schedule, a command and a variable. The rest is a crontab.

use std::assert_matches;

use mgmt_resources::kinds::cron::examine::{calendar_events, command_parts, compared_command, edited_crontab};

/// Converts the job for systemd, and writes it into the crontab.
pub fn crontab(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut parts = text.splitn(4, '\n');
    let [schedule, cmd, variable, before] = [(); 4].map(|()| parts.next().unwrap_or_default());
    if let Some((events, _)) = calendar_events(schedule) {
        assert_matches!(events.len(), 1 | 2, "{events:?}");
        assert!(events.iter().all(|event| !event.is_empty() && !event.contains(char::is_control)), "{events:?}");
    }
    if let Some((shell_text, input, _)) = command_parts(cmd) {
        assert!(cmd.contains("\\%") || (shell_text == cmd && input.is_none()), "only a crontab's command is changed");
    }
    for command in text.lines().filter_map(compared_command) {
        assert!(command.trim() == command && !command.ends_with(">/dev/null"), "{command:?}");
    }
    let edit = |crontab: &str, state| edited_crontab(crontab, state, [schedule, cmd, variable]);
    let without = edit(before, "absent").expect("a job that is absent needs no valid parameters");
    assert_eq!(edit(&without, "absent").as_ref(), Some(&without), "a second removal changes nothing");
    let Some(with) = edit(before, "exists") else { return };
    assert_eq!(edit(&with, "exists").as_ref(), Some(&with), "a second edit changes nothing");
    let removed = edit(&with, "absent").expect("as before");
    // An equal job is adopted.
    let job = format!("{schedule} {cmd}");
    let is_other = |line: &&str| line.split_ascii_whitespace().ne(job.split_ascii_whitespace());
    let [after, before] = [&removed, &without].map(|text| text.split_terminator('\n').filter(is_other));
    assert!(after.eq(before), "the other lines stay: {removed:?}");
}

/// The same, for a short input.
pub fn read_crontab(bytes: &[u8]) -> Box<dyn FnOnce()> {
    // A crontab is edited as a list of lines, so its memory is no measure of wrong lengths.
    let bytes = bytes[..bytes.len().min(512)].to_vec();
    Box::new(move || crontab(&bytes))
}
