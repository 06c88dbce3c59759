//! Values, templates, modules and secrets, with the real program and without root.

mod agent;
mod equivalents;
mod language;
mod mesh;
mod mistakes;
mod parts;
mod pruning;
mod restructuring;
mod reviews;
mod secret_files;
mod secrets;
mod typos;
mod whole_site;
