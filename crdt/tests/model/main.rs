//! Black-box tests of the data model: merge laws, oracles and untrusted input.

mod causal;
mod causality;
mod contents_laws;
mod crdts_oracle;
mod digest;
mod history;
mod hostile;
mod hyperloglog;
mod in_place;
mod large;
mod lattice;
mod laws;
mod lists;
mod lives;
mod packed;
mod reconcile;
mod vector;
mod write_sets;
