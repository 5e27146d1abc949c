//! Measures the memory that a parsed schema retains, by visiting its allocations.

use std::collections::{HashMap, HashSet};

use indexmap::{IndexMap, IndexSet};

pub(crate) trait Heap {
    /// The size of the allocations that the value owns.
    fn heap_bytes(&self) -> usize;
}

/// Rounds up as jemalloc does, which has four size classes for each power of 2.
pub(crate) fn allocation(bytes: usize) -> usize {
    let step = match bytes {
        ..=8 => 8,
        _ => (bytes.next_power_of_two() / 8).max(16),
    };
    (bytes + step - 1) & !(step - 1)
}

/// A hash table is at most 7/8 full, and has a control byte for each slot.
fn table(capacity: usize, slot_bytes: usize) -> usize {
    match capacity {
        0 => 0,
        _ => allocation((capacity + 1).next_power_of_two() * (slot_bytes + 1) + 16),
    }
}

/// An ordered table has a list of entries with their hashes, and a table of positions.
fn ordered_table<T>(capacity: usize) -> usize {
    allocation(capacity * size_of::<(usize, T)>()) + table(capacity, size_of::<usize>())
}

/// Implements [`Heap`] for structs. The fields after the semicolon own no memory. All fields must
/// be listed, so that the compiler reports a new one.
macro_rules! heap_of_fields {
    ($($name:ident { $($field:ident),* $(; $($other:ident),*)? })*) => {$(
        impl $crate::heap::Heap for $name {
            fn heap_bytes(&self) -> usize {
                let $name { $($field,)* $($($other: _,)*)? } = self;
                [$($crate::heap::Heap::heap_bytes($field)),*].iter().sum()
            }
        }
    )*};
}
pub(crate) use heap_of_fields;

/// Implements [`Heap`] for enums. The variants before the semicolon have one field, and the others
/// own no memory.
macro_rules! heap_of_variants {
    ($($name:ident { $($variant:ident),* $(; $($other:ident),*)? })*) => {$(
        impl $crate::heap::Heap for $name {
            fn heap_bytes(&self) -> usize {
                match self {
                    $(Self::$variant(it) => $crate::heap::Heap::heap_bytes(it),)*
                    $($(Self::$other { .. })|* => 0,)?
                }
            }
        }
    )*};
}
pub(crate) use heap_of_variants;

/// Implements [`Heap`] for types that own no memory.
macro_rules! no_heap {
    ($($name:ty),*) => {$(
        impl $crate::heap::Heap for $name where $name: Copy {
            fn heap_bytes(&self) -> usize {
                0
            }
        }
    )*};
}
pub(crate) use no_heap;

no_heap!(bool, u8, i32, u32, usize);

impl Heap for String {
    fn heap_bytes(&self) -> usize {
        allocation(self.capacity())
    }
}

impl<T: Heap> Heap for Box<T> {
    fn heap_bytes(&self) -> usize {
        allocation(size_of::<T>()) + T::heap_bytes(self)
    }
}

impl<T: Heap> Heap for Option<T> {
    fn heap_bytes(&self) -> usize {
        sum(self)
    }
}

impl<A: Heap, B: Heap> Heap for (A, B) {
    fn heap_bytes(&self) -> usize {
        self.0.heap_bytes() + self.1.heap_bytes()
    }
}

impl<T: Heap> Heap for Vec<T> {
    fn heap_bytes(&self) -> usize {
        allocation(self.capacity() * size_of::<T>()) + sum(self)
    }
}

impl<T: Heap> Heap for HashSet<T> {
    fn heap_bytes(&self) -> usize {
        table(self.capacity(), size_of::<T>()) + sum(self)
    }
}

impl<K: Heap, V: Heap> Heap for HashMap<K, V> {
    fn heap_bytes(&self) -> usize {
        table(self.capacity(), size_of::<(K, V)>()) + sum(self.keys()) + sum(self.values())
    }
}

impl<T: Heap> Heap for IndexSet<T> {
    fn heap_bytes(&self) -> usize {
        ordered_table::<T>(self.capacity()) + sum(self)
    }
}

impl<K: Heap, V: Heap> Heap for IndexMap<K, V> {
    fn heap_bytes(&self) -> usize {
        ordered_table::<(K, V)>(self.capacity()) + sum(self.keys()) + sum(self.values())
    }
}

fn sum<'a, T: Heap + 'a>(items: impl IntoIterator<Item = &'a T>) -> usize {
    items.into_iter().map(T::heap_bytes).sum()
}
