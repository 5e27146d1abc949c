//! The replicated delivery state of [share groups](crate::replica::share).

pub mod ranges;
pub mod stored;
#[cfg(test)]
mod tests;
