//! Hosts in containers: long names, users other than root, narrow networks, and the files of `examples/containers/`.
//!
//! Namespaces stand in for Docker and Kubernetes. All tests need root, and the module of `make test-module`.

mod compose;
mod engine;
mod fragments;
mod kubernetes;
mod long_names;
mod probe;
mod state_directory;
mod traffic;
