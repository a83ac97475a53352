//! Holds the repository to its layout.

mod layers;
mod wishes;
