//! A wrong deployment names its cause and its remedy.
