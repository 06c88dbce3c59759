//! Runs `getent` as a child process: it is linked to the machine's own libc, and can load the machine's NSS plugins.

use std::io::Read as _;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::time::Instant;

use mgmt_engine::resource::Fault;

/// The limit for an answer; a group with ten thousand members fits.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// The exit status for a key that does not exist.
const NO_SUCH_KEY: i32 = 2;

/// Finds the program; `None` if this machine lacks it.
pub fn find() -> Option<PathBuf> {
    let paths = ["/usr/bin/getent", "/bin/getent", "/run/current-system/sw/bin/getent"];
    paths.map(PathBuf::from).into_iter().find(|path| path.exists())
}

/// The lines for `key` in `table`; `None` if there are none.
pub(crate) fn run_getent(
    program: &Path,
    table: &str,
    key: &str,
    time_limit: Duration,
) -> Result<Option<String>, Fault> {
    // The getent of musl knows no `--`, so an option would not be taken as a key. No account or host has such a name.
    if key.starts_with('-') {
        return Ok(None);
    }
    let what = || format!("getent {table} {key}");
    let mut command = Command::new(program);
    command.args([table, key]).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").env("LANG", "C.UTF-8");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().map_err(|error| Fault::path("run", program, error))?;
    let output = read(&mut child, time_limit);
    if output.is_err()
        && let Err(error) = child.kill()
    {
        tracing::debug!("cannot kill {}: {error}", what());
    }
    let status = child.wait().map_err(|error| Fault::new(format!("cannot wait for {}: {error}", what())))?;
    let output = output.map_err(|why| Fault::new(format!("{} {why}", what())))?;
    match status.code() {
        Some(0) => Ok(Some(output)),
        Some(NO_SUCH_KEY) => Ok(None),
        _ => Err(Fault::new(format!("{} ended with {status}", what()))),
    }
}

/// Reads all output of the child, within the limits of time and size.
fn read(child: &mut Child, time_limit: Duration) -> Result<String, String> {
    let mut pipe = child.stdout.take().ok_or("has no output")?;
    let deadline = Instant::now() + time_limit;
    let mut output = Vec::new();
    let mut buffer = [0; 4096];
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let remaining =
            Timespec { tv_sec: remaining.as_secs().cast_signed(), tv_nsec: remaining.subsec_nanos().into() };
        match poll(&mut [PollFd::from_borrowed_fd(pipe.as_fd(), PollFlags::IN)], Some(&remaining)) {
            Ok(0) => return Err(format!("did not answer within {} s", time_limit.as_secs())),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(format!("cannot be waited for: {error}")),
        }
        match pipe.read(&mut buffer).map_err(|error| format!("cannot be read: {error}"))? {
            0 => return Ok(String::from_utf8_lossy(&output).into_owned()),
            count if output.len() + count > ANSWER_BYTES_MAX => return Err("printed too much".to_owned()),
            count => output.extend_from_slice(&buffer[..count]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_has_limits() {
        let run = |program: &str| run_getent(Path::new(program), "table", "key", Duration::from_secs(60));
        assert_eq!(run("/bin/echo").unwrap().unwrap(), "table key\n");
        assert_eq!(run("/usr/bin/yes").unwrap_err().to_string(), "getent table key printed too much");
        assert!(run("/bin/false").unwrap_err().to_string().starts_with("getent table key ended with "));
        assert!(run("/no/such/getent").unwrap_err().to_string().starts_with("cannot run /no/such/getent: "));
        let option = run_getent(Path::new("/bin/echo"), "table", "--help", Duration::from_secs(60));
        assert_eq!(option, Ok(None));
    }
}
