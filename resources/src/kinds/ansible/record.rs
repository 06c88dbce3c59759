//! Remembers with which arguments the module of a resource has last run, so that each declaration gets one real call.

use mgmt_engine::resource::Fault;
use mgmt_host::HostRef;
use mgmt_host::system::blocking::run_blocking;
use serde::{Deserialize, Serialize};

const KIND: &str = "ansible";

/// The state of the real call of one declaration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum RealCall {
    /// None has succeeded since the resource was declared in this way.
    Due,
    Done,
    /// Check mode has not called the host right even then, so its "changed" proves nothing.
    Unconfirmed,
}

#[derive(Debug, Clone)]
pub(super) struct CallRecord {
    pub(super) name: String,
    /// That of the invocation.
    pub(super) call_digest: String,
    pub(super) host: HostRef,
}

impl CallRecord {
    pub(super) fn load(&self) -> Result<RealCall, Fault> {
        let fault = |error| Fault::new(format!("cannot read the record of the module's last run: {error}")).untouched();
        let Some(bytes) = self.host.saved_state.get(KIND, &self.name).map_err(fault)? else {
            return Ok(RealCall::Due);
        };
        let (digest, call): (String, RealCall) = serde_json::from_slice(&bytes).map_err(|error| fault(error.into()))?;
        Ok(if digest == self.call_digest { call } else { RealCall::Due })
    }

    pub(super) async fn save(&self, call: RealCall) -> Result<(), Fault> {
        let (this, bytes) = (self.clone(), serde_json::json!([self.call_digest, call]).to_string());
        let saved = run_blocking(move || this.host.saved_state.save(KIND, &this.name, bytes.as_bytes())).await?;
        saved.map_err(|error| Fault::new(format!("cannot record the module's run: {error}")))
    }
}
