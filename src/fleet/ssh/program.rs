//! Brings the program to a host, through a shell of root. It lies where only root can write, under its hash.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use mgmt_agent::content_hash::ContentHash;
use mgmt_agent::service::program::RUNNING_PROGRAM;
use mgmt_base::failure::{Exit, Failure};

use crate::login::{Login, MARKER};

/// The second one is for a host whose /var is mounted `noexec`.
const DIRECTORIES: [&str; 2] = ["/var/lib/mgmt/.programs", "/usr/local/lib/mgmt"];
/// The numbers of processors in an ELF header, and their names in `uname -m`.
const PROCESSORS: [(u16, &str); 5] =
    [(62, "x86_64"), (183, "aarch64"), (243, "riscv64"), (21, "ppc64le"), (40, "armv7l")];

struct Program {
    bytes: Vec<u8>,
    hash: ContentHash,
    processor: &'static str,
}

/// One program for each processor.
pub(super) struct Programs(Vec<Program>);

impl Program {
    fn read(path: &Path) -> Result<Self, Failure> {
        let bytes = std::fs::read(path).map_err(|error| Failure::path("read", path, &error))?;
        let number = bytes.get(18..20).filter(|_| bytes.starts_with(b"\x7fELF"));
        let Some((_, processor)) = PROCESSORS.into_iter().find(|(known, _)| number == Some(&known.to_le_bytes()))
        else {
            let message =
                format!("{} is not a Linux binary: specify the `mgmt` binary itself, not its package", path.display());
            return Err(Failure::new(Exit::Usage, message));
        };
        Ok(Self { hash: ContentHash::of(&bytes), bytes, processor })
    }

    fn upload(&self, login: &mut Login, directory: &str) -> Result<bool, Failure> {
        let Self { bytes, hash, .. } = self;
        let draft = format!("{directory}/draft-$$");
        let prepare = format!("(umask 077; mkdir -p {directory} && : >{draft} && chmod 700 {draft}) 2>&1");
        let test = format!("if [ -x {draft} ]; then echo {MARKER}ready; else rm -f {draft}; echo {MARKER}$why; fi");
        match &*login.run(&format!("why=$( {prepare}); {test}"))? {
            "ready" => {}
            "" => return Ok(false),
            why => return Err(refusal(format!("cannot store the mgmt binary: {why}"))),
        }
        // All bytes are read also when the disk is full. The shell would run the rest as commands.
        let receive = format!("head -c {} | {{ cat 2>&1 >{draft}; cat >/dev/null; }}", bytes.len());
        let store = format!(r#"[ "$(sha256sum <{draft})" = "{hash}  -" ] && mv {draft} {directory}/{hash}"#);
        login.run(&format!(
            "echo {MARKER}; why=$({receive}); if {store}; then echo {MARKER}stored; else rm -f {draft}; \
             echo {MARKER}$why; exit; fi"
        ))?;
        (&login.socket).write_all(bytes).map_err(|error| login.failure(&error))?;
        match &*login.answer()? {
            "stored" => Ok(true),
            "" => Err(refusal("the uploaded mgmt binary is incomplete, or the host lacks sha256sum".to_owned())),
            why => Err(refusal(format!("cannot store the mgmt binary in {directory}: {why}"))),
        }
    }
}

fn refusal(why: String) -> Failure {
    Failure::new(Exit::Unavailable, why)
}

impl Programs {
    /// The given programs come before this one.
    pub(super) fn read(given: &[PathBuf]) -> Result<Self, Failure> {
        let paths = given.iter().map(PathBuf::as_path).chain([Path::new(RUNNING_PROGRAM)]);
        paths.map(Program::read).collect::<Result<_, _>>().map(Self)
    }

    /// Returns the path of the program on the host.
    pub(super) fn provide(&self, login: &mut Login) -> Result<String, Failure> {
        for directory in DIRECTORIES {
            let above: Vec<_> = Path::new(directory).ancestors().filter_map(Path::to_str).collect();
            let open =
                format!(r"find -H {} -prune \( ! -user 0 -o -perm -020 -o -perm -002 \) -print", above.join(" "));
            let present = format!("for f in {directory}/*; do [ -x $f ] && echo $f; done");
            let answer = login.run(&format!("echo {MARKER}$(uname -m) , $({open} 2>/dev/null) , $({present})"))?;
            let mut parts = answer.split(',').map(str::trim);
            let [processor, open, present] = [(); 3].map(|()| parts.next().unwrap_or_default());
            let Some(program) = self.0.iter().find(|program| program.processor == processor) else {
                return Err(refusal(format!(
                    "the host's architecture is {processor}: provide a matching mgmt binary with --program FILE"
                )));
            };
            if !open.is_empty() {
                let remedy = format!("Run on the host: chown root {open}; chmod go-w {open}");
                return Err(refusal(format!(
                    "users other than root could replace the mgmt binary in {directory}. {remedy}"
                )));
            }
            let path = format!("{directory}/{}", program.hash);
            if present.split(' ').any(|other| other == path) || program.upload(login, directory)? {
                return Ok(path);
            }
        }
        Err(refusal(format!("{} are both mounted noexec", DIRECTORIES.join(" and "))))
    }
}
