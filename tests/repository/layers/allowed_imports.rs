//! The allowed imports between the modules of each crate.

use crate::layers::rules::May::{ImportAbove, ImportOnly};
use crate::layers::rules::Row;

/// The modules of each folder, lowest first, with what they may import from each other. The file beside a folder may
/// import all of its modules. Folders that are not listed have no order; they only must not have circles.
pub(crate) const TABLE: [(&str, &[Row]); 9] = [
    (
        "src/fleet",
        &[
            (&["advice", "caller", "console", "options", "parallel", "patterns"], ImportAbove),
            (&["login", "plan_text", "prune_dialog"], ImportAbove),
            (&["reach"], ImportAbove),
            (&["deploy"], ImportAbove),
            (&["actions", "ssh"], ImportAbove),
            (&["enroll"], ImportAbove),
        ],
    ),
    (
        "src/agent",
        &[
            (&["content_hash"], ImportAbove),
            (&["obeyed_site"], ImportAbove),
            (&["exchange", "kinds", "progress", "service"], ImportAbove),
            (&["drain"], ImportAbove),
            (&["prune"], ImportAbove),
            (&["plan", "restored_access", "run_result", "settings", "upgrade"], ImportAbove),
            (&["action"], ImportAbove),
            (&["change"], ImportAbove),
            (&["deploy"], ImportAbove),
            (&["handover"], ImportAbove),
            (&["run", "service_view"], ImportAbove),
        ],
    ),
    (
        "src/agent/deploy",
        &[
            (&["signed"], ImportOnly(&[])),
            (&["files"], ImportAbove),
            (&["records"], ImportAbove),
            (&["messages"], ImportAbove),
            (&["peers"], ImportAbove),
            (&["leader"], ImportAbove),
            (&["host"], ImportAbove),
            (&["agent_state"], ImportAbove),
        ],
    ),
    (
        "src/mesh",
        &[
            (&["messages", "discovery", "membership_mark", "state_dir"], ImportAbove),
            (&["replica"], ImportAbove),
            (&["bootstrap", "members", "queries"], ImportAbove),
            (&["credentials", "settings"], ImportAbove),
            (&["join", "admin"], ImportAbove),
            (&["node"], ImportAbove),
            (&["state"], ImportAbove),
            (&["startup", "control"], ImportAbove),
        ],
    ),
    (
        "resources/host/src",
        &[
            (&["machine", "shell"], ImportAbove),
            (&["system"], ImportAbove),
            (&["safety"], ImportAbove),
            (&["services"], ImportAbove),
            (&["gates"], ImportAbove),
        ],
    ),
    (
        "resources/src",
        &[
            (&["params", "traits", "vocabulary"], ImportAbove),
            (&["objects"], ImportAbove),
            (&["relations"], ImportAbove),
            (&["kind"], ImportAbove),
            (&["kinds"], ImportAbove),
            (&["remnants"], ImportAbove),
        ],
    ),
    (
        "store/src",
        &[
            (&["model"], ImportAbove),
            (&["command"], ImportAbove),
            (&["state"], ImportAbove),
            (&["leader"], ImportAbove),
            (&["client"], ImportAbove),
        ],
    ),
    (
        "engine/src",
        &[
            (&["clock", "id", "redaction", "vertex_state"], ImportAbove),
            (&["failed_repairs", "reason"], ImportAbove),
            (&["resource"], ImportAbove),
            (&["dyn_resource"], ImportAbove),
            (&["gate"], ImportAbove),
            (&["graph"], ImportAbove),
            (&["cluster_semaphores", "report"], ImportAbove),
            (&["schedule"], ImportAbove),
            (&["runner"], ImportAbove),
        ],
    ),
    (
        "consensus/src",
        &[
            (&["limits", "machine", "mutant", "random"], ImportAbove),
            (&["disk"], ImportAbove),
            (&["identity"], ImportAbove),
            (&["pki", "transport"], ImportAbove),
            (&["quic"], ImportAbove),
            (&["platform"], ImportAbove),
            (&["types"], ImportAbove),
            (&["autopilot", "log_store"], ImportAbove),
            (&["wire"], ImportAbove),
            (&["snapshots"], ImportAbove),
            (&["feeder"], ImportAbove),
            (&["replica"], ImportAbove),
            (&["participant"], ImportAbove),
            (&["testing"], ImportAbove),
        ],
    ),
];
