//! How a repair may get in the way of a package.

/// What a repair has to do with the files, units and accounts that packages bring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PackageOverlap {
    /// Nothing: the repair never waits for packages.
    None,
    /// It creates something of which a package may bring a fuller version. It waits until all packages are settled.
    Creates,
    /// It changes something that has to exist. It waits for a running installation, unless the resource was right before:
    /// then the thing is older than the installation.
    ChangesRequired,
    /// It changes or removes something that need not exist, and so may have just appeared. It waits for a running
    /// installation.
    ChangesOptional,
}
