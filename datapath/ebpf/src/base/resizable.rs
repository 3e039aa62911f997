//! Maps that the daemon can replace with larger ones while the programs run.
//!
//! The daemon loads each of them as an array of maps, whose only element is the real map, and sets `RESIZABLE`. Any
//! other loader gets the declared map. The verifier removes the branch that does not apply.

use core::borrow::Borrow;
use core::ptr;

use aya_ebpf::helpers::generated::bpf_map_lookup_elem;
use aya_ebpf::maps::{HashMap, LruHashMap, PerCpuHashMap};

#[unsafe(no_mangle)]
static RESIZABLE: u32 = 0;
/// The array's index. A constant in memory needs no stack slot.
static FIRST: u32 = 0;
const ENOENT: i32 = -2;

/// A map that is declared with its maximum size.
#[repr(transparent)]
pub struct Resizable<M>(pub M);

impl<M> Resizable<M> {
    #[inline(always)]
    pub fn current(&self) -> Option<&M> {
        // SAFETY: it is set before the programs are loaded and never after.
        if unsafe { ptr::read_volatile(&raw const RESIZABLE) } == 0 {
            return Some(&self.0);
        }
        let array = ptr::from_ref(self).cast_mut().cast();
        // SAFETY: the element is a map of type `M`, whose methods only pass its address to helpers.
        unsafe {
            bpf_map_lookup_elem(array, (&raw const FIRST).cast())
                .cast::<M>()
                .as_ref()
        }
    }
}

macro_rules! delegate {
    ($($map:ident),+) => {$(
        #[allow(dead_code, reason = "not every map type needs every method")]
        impl<K, V> Resizable<$map<K, V>> {
            #[inline(always)]
            pub fn get_ptr(&self, key: impl Borrow<K>) -> Option<*const V> {
                self.current()?.get_ptr(key)
            }

            #[inline(always)]
            pub fn get_ptr_mut(&self, key: impl Borrow<K>) -> Option<*mut V> {
                self.current()?.get_ptr_mut(key)
            }

            #[inline(always)]
            pub fn insert(&self, key: impl Borrow<K>, value: impl Borrow<V>, flags: u64) -> Result<(), i32> {
                self.current().ok_or(ENOENT)?.insert(key, value, flags)
            }

            #[inline(always)]
            pub fn remove(&self, key: impl Borrow<K>) -> Result<(), i32> {
                self.current().ok_or(ENOENT)?.remove(key)
            }
        }
    )+};
}
delegate!(HashMap, LruHashMap, PerCpuHashMap);
