//! Applies that exceed one batch.

use membership::hlc::Stamp;

use crate::admission::catalogue::Catalogue;
use crate::admission::order::{FENCE, Write, batches};
use crate::admission::{Verdicts, admit};
use crate::object::{Kind, Object, Spec};

/// A domain with 600 endpoints, followed by a policy that selects on the label `app`.
fn tenant(spec: &str) -> Vec<Object> {
    let mut text =
        "- {kind: Domain, name: red}\n- {kind: Network, domain: red, name: lan, spec: {subnets: ['fd00::/64']}}\n"
            .to_owned();
    text.extend(
        (0..600).map(|it| format!("- {{kind: Endpoint, domain: red, name: e{it}, spec: {{network: lan, {spec}}}}}\n")),
    );
    text += "- {kind: SecurityPolicy, domain: red, name: p, spec: {appliesTo: {matchLabels: {app: web}}}}";
    crate::manifest::parse("x", &text)
        .unwrap()
        .into_iter()
        .map(|it| it.object)
        .collect()
}

fn plan(catalogue: &Catalogue, objects: &[Object]) -> Vec<Vec<Write>> {
    let (domain, changes) = admit(catalogue, objects).pop_first().unwrap();
    batches(
        &catalogue.domain(&domain).cloned().unwrap_or_default(),
        &changes.unwrap(),
        &[],
    )
    .batches
}

/// Writes the batches, and returns whether the deny-all fence policy exists afterwards.
fn write(catalogue: &mut Catalogue, batches: &[Vec<Write>]) -> bool {
    let red = "red".parse().unwrap();
    for (key, body) in batches.iter().flatten() {
        let (kind, name) = Kind::of_key(key).unwrap();
        catalogue.remove(&red, kind, &name);
        if let Some(body) = body {
            catalogue.insert(
                Object {
                    domain: red.clone(),
                    name,
                    spec: Spec::decode(kind, body).unwrap(),
                },
                Stamp::default(),
            );
        }
    }
    catalogue
        .domain(&red)
        .unwrap()
        .policies
        .keys()
        .any(|it| it.as_str() == FENCE)
}

#[test]
fn policies_precede_new_endpoints_and_only_a_relabelling_is_fenced() {
    let mut catalogue = Catalogue::default();
    let created = plan(&catalogue, &tenant("labels: {app: web}"));
    assert_eq!(
        Vec::from_iter(created[0].iter().map(|(key, _)| &*key.kind)),
        ["Domain", "SecurityPolicy"]
    );
    assert!(created.chunks(1).all(|it| !write(&mut catalogue, it)));
    assert!(
        plan(&catalogue, &tenant("labels: {app: web, rack: a}"))
            .chunks(1)
            .all(|it| !write(&mut catalogue, it))
    );

    let relabelled = tenant("labels: {app: db}");
    let all = plan(&catalogue, &relabelled);
    assert_eq!(all.len(), 4);
    for written in 1..all.len() {
        let mut interrupted = catalogue.clone();
        assert!(write(&mut interrupted, &all[..written]));
        assert!(
            plan(&interrupted, &relabelled[..1]).is_empty(),
            "a different apply must not remove the fence"
        );
        let rest = plan(&interrupted, &relabelled);
        assert!(!write(&mut interrupted, &rest));
        assert!(plan(&interrupted, &relabelled).is_empty());
    }
}

#[test]
fn index_and_linear_scan_find_the_same_conflicts() {
    let refusals = |mut verdicts: Verdicts| verdicts.pop_first().unwrap().1.unwrap_err();
    for spec in ["addresses: ['fd00::9']", "mac: '02:00:00:00:00:09'"] {
        let objects = tenant(spec);
        let [few, all] = [&objects[..6], &objects].map(|it| refusals(admit(&Catalogue::default(), it)));
        assert_eq!((&few[..], all.len()), (&all[..3], 100));
    }
}

#[test]
fn only_batches_that_change_no_verdict_may_be_divided() {
    let objects = tenant("labels: {app: web}");
    for (count, expected) in [(200, 1), (objects.len(), 4)] {
        let (_, changes) = admit(&Catalogue::default(), &objects[..count]).pop_first().unwrap();
        let order = batches(&Default::default(), &changes.unwrap(), &[]);
        assert_eq!((order.indivisible, order.batches.len()), (0..1, expected));
    }
}
