//! A function of ABI 2, loaded with one configuration.

use std::collections::BTreeMap;
use std::error::Error;
use std::os::fd::{AsFd as _, AsRawFd as _};

use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::maps::{Map, MapData, MapType, PerCpuArray};
use overlay::function::{Config, FunctionManifest, LIST_KEY};

use super::check::{self, InvalidFunction};
use super::verifier::{self, Program};

/// The counters that a function declares.
#[derive(Debug, Default)]
pub(super) struct Counters(Option<(Vec<String>, Map)>);

pub(super) fn load(
    object: &[u8],
    manifest: &FunctionManifest,
    config: &Config,
    context: &MapData,
) -> Result<(Program, Counters), InvalidFunction> {
    let (program, mut maps) = check::load_object(object, Some(context))?;
    if let Some(map) = maps.get("fabric_config") {
        set_values(map, &config.values).map_err(|error| format!("fabric_config: {error}"))?;
    }
    if let Some(map) = maps.remove("fabric_lists") {
        set_lists(map, config).map_err(|error| format!("fabric_lists: {error}"))?;
    }
    let counters = maps
        .remove("fabric_counters")
        .and_then(|map| Some((manifest.counters.clone(), Map::from_map_data(map).ok()?)));
    Ok((program, Counters(counters)))
}

fn set_values(map: &MapData, values: &[u8]) -> Result<(), Box<dyn Error>> {
    let (info, declared) = (map.info()?, values.len());
    match (info.map_type()?, info.value_size() as usize) {
        (MapType::Array, size) if size == declared => Ok(verifier::fill(map.fd().as_fd().as_raw_fd(), values)?),
        (MapType::Array, size) => {
            Err(format!("the struct has {size} bytes, but the manifest's config describes {declared}").into())
        }
        _ => Err("it must be an array".into()),
    }
}

fn set_lists(map: MapData, config: &Config) -> Result<(), Box<dyn Error>> {
    let mut trie: LpmTrie<_, [u8; LIST_KEY], u8> = Map::from_map_data(map)?.try_into()?;
    for (bits, data) in &config.lists {
        trie.insert(
            &Key::new(
                *bits as u32,
                std::array::from_fn(|index| data.get(index).copied().unwrap_or(0)),
            ),
            1,
            0,
        )?;
    }
    Ok(())
}

impl Counters {
    /// Reads the counters, summed over all CPUs.
    pub(super) fn read(&self) -> BTreeMap<String, u64> {
        let Some((names, map)) = &self.0 else {
            return BTreeMap::new();
        };
        let sum = |index| {
            Some(
                PerCpuArray::try_from(map)
                    .ok()?
                    .get(&index, 0)
                    .ok()?
                    .iter()
                    .copied()
                    .fold(0, u64::wrapping_add),
            )
        };
        (0..)
            .zip(names)
            .filter_map(|(index, name)| Some((name.clone(), sum(index)?)))
            .collect()
    }
}
