//! Interns gangs and resource names, so that equal gangs compare by one number and amounts are
//! vectors.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_model::{ResourceName, Resources, RoleIndex, RoleView, TopologyRequest, UsageRate};

use super::room::{CPU, GPU, MEMORY, MILLIS_PER_GPU, Need};
use super::row::Row;

/// The number of shapes and resource names up to which unused ones are kept.
const MIN_SWEEP_SIZE: usize = 1024;

/// Everything about a gang that matters for its placement. Equal gangs have equal shapes, and
/// cloning or comparing a shape costs as little as it does for a number.
#[derive(Debug, Clone)]
pub struct Shape(Arc<Compiled>);

#[derive(Debug)]
struct Compiled {
    id: u64,
    spec: Arc<Spec>,
    needs: Vec<Need>,
    /// The topology of the whole gang.
    layout: Layout,
    role_layouts: Vec<Layout>,
    roles_by_size: Vec<usize>,
    alike_replicas: Vec<u64>,
}

#[derive(Debug, PartialEq, Eq)]
struct Spec {
    roles: Vec<RoleView>,
    topology: Option<TopologyRequest>,
    levels: Vec<String>,
}

/// A topology request, resolved against the levels of the cluster's topology.
#[derive(Debug, Clone, Default)]
pub(super) struct Layout {
    /// The node labels of the levels, from the top down.
    pub(super) levels: Vec<String>,
    /// The number of levels down to the requested one, or 0 without a request.
    pub(super) depth: usize,
    pub(super) is_required: bool,
}

impl Layout {
    fn new(request: Option<&TopologyRequest>, levels: &[String]) -> Self {
        let (label, is_required) = match request {
            None => return Self { levels: levels.to_vec(), ..Self::default() },
            Some(TopologyRequest::Required(label)) => (label, true),
            Some(TopologyRequest::Preferred(label)) => (label, false),
        };
        match levels.iter().position(|level| level == label) {
            Some(index) => Self { levels: levels.to_vec(), depth: index + 1, is_required },
            None => Self { levels: vec![label.clone()], depth: 1, is_required },
        }
    }

    /// The requested level.
    pub(super) fn requested(&self) -> Option<&[String]> {
        (self.depth > 0).then(|| &self.levels[..self.depth])
    }

    pub(super) fn required(&self) -> Option<&[String]> {
        if self.is_required { self.requested() } else { None }
    }

    /// The levels at which to look for one domain that holds all replicas, the lowest first.
    pub(super) fn levels_to_try(&self) -> impl Iterator<Item = &[String]> {
        let highest = if self.is_required { self.depth } else { 1 };
        (highest..=self.depth).rev().map(|depth| &self.levels[..depth])
    }
}

impl Shape {
    pub fn roles(&self) -> &[RoleView] {
        &self.0.spec.roles
    }

    /// The request that all roles share.
    pub fn topology(&self) -> Option<&TopologyRequest> {
        self.0.spec.topology.as_ref()
    }

    /// The number of ranks, without optional ones.
    pub fn size(&self) -> u32 {
        self.roles().iter().fold(0, |size, role| size.saturating_add(role.replicas))
    }

    /// Returns the role of a rank. Ranks beyond the gang's size belong to the last role.
    pub fn role_of(&self, rank: usize) -> RoleIndex {
        let mut end = 0;
        let role = self.roles().iter().position(|role| {
            end += role.replicas as usize;
            rank < end
        });
        RoleIndex(role.unwrap_or(self.roles().len().saturating_sub(1)))
    }

    /// The thousandths of GPUs that one replica of a role needs.
    pub fn gpu_millis(&self, role: RoleIndex) -> u64 {
        self.need(role.0).gpu_millis
    }

    /// What one replica of a role counts as in its user's usage, if the gang has that role.
    pub(crate) fn usage_rate(&self, role: RoleIndex) -> Option<UsageRate> {
        self.0.needs.get(role.0).map(|need| need.usage_rate)
    }

    /// Whether the gang or one of its roles must be in one domain.
    pub fn requires_domain(&self) -> bool {
        self.layouts().any(|layout| layout.is_required)
    }

    /// A number that no other shape of the same [`super::Nodes`] ever has.
    pub fn id(&self) -> u64 {
        self.0.id
    }

    pub(super) fn need(&self, role: usize) -> &Need {
        &self.0.needs[role]
    }

    pub(super) fn layout(&self) -> &Layout {
        &self.0.layout
    }

    pub(super) fn role_layout(&self, role: usize) -> &Layout {
        &self.0.role_layouts[role]
    }

    /// The level that the gang requires, or else the one that the role requires.
    pub(super) fn outer_bound(&self, role: usize) -> Option<&[String]> {
        self.layout().required().or(self.role_layout(role).required())
    }

    pub(super) fn layouts(&self) -> impl Iterator<Item = &Layout> {
        self.0.role_layouts.iter().chain([&self.0.layout])
    }

    pub(super) fn hierarchies(&self) -> impl Iterator<Item = &[String]> {
        self.layouts().map(|layout| layout.levels.as_slice())
    }

    /// The number of replicas that are interchangeable with those of a role, as a master and its
    /// workers often are.
    pub(super) fn alike_replicas(&self, role: usize) -> u64 {
        self.0.alike_replicas[role]
    }

    /// Whether the gang fits as soon as one domain of its outer bound has room for all its
    /// replicas.
    pub(super) fn is_decided_by_count(&self) -> bool {
        self.size() > 0
            && self.alike_replicas(0) == u64::from(self.size())
            && self.layouts().filter(|layout| layout.is_required).count() < 2
    }

    /// The roles in descending order of their device and CPU requests. Those whose affinity names
    /// nodes come first.
    pub(super) fn roles_by_size(&self) -> &[usize] {
        &self.0.roles_by_size
    }
}

impl PartialEq for Shape {
    fn eq(&self, other: &Self) -> bool {
        self.id() == other.id()
    }
}

impl Eq for Shape {}

impl PartialOrd for Shape {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Shape {
    fn cmp(&self, other: &Self) -> Ordering {
        self.id().cmp(&other.id())
    }
}

impl Spec {
    fn alike_replicas(&self, index: usize) -> u64 {
        let role = &self.roles[index];
        let has_own_domain =
            |role: &RoleView| matches!(role.topology, Some(TopologyRequest::Required(_)));
        if has_own_domain(role) || role.replicas == 0 {
            return role.replicas.into();
        }
        let alike = self.roles.iter().filter(|other| {
            !has_own_domain(other)
                && (&other.request, other.gpu_share, &other.rules)
                    == (&role.request, role.gpu_share, &role.rules)
        });
        alike.map(|other| u64::from(other.replicas)).sum()
    }

    /// Several roles communicate with each other too, so they prefer to share a domain of the level
    /// that any of them requests, unless they request different levels.
    fn implied_request(&self) -> Option<TopologyRequest> {
        let mut labels = self.roles.iter().filter_map(|role| match role.topology.as_ref()? {
            TopologyRequest::Required(label) | TopologyRequest::Preferred(label) => Some(label),
        });
        let first = labels.next()?;
        if self.roles.len() <= 1 {
            return None;
        }
        labels.all(|label| label == first).then(|| TopologyRequest::Preferred(first.clone()))
    }
}

impl PartialOrd for Spec {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Spec {
    fn cmp(&self, other: &Self) -> Ordering {
        let compare_roles = |(a, b): (&RoleView, &RoleView)| {
            (a.replicas, a.gpu_share, a.spread, &a.name, &a.rules, &a.topology)
                .cmp(&(b.replicas, b.gpu_share, b.spread, &b.name, &b.rules, &b.topology))
                .then_with(|| a.request.iter().cmp(b.request.iter()))
        };
        let mut roles = self.roles.iter().zip(&other.roles).map(compare_roles);
        (self.roles.len(), &self.topology, &self.levels)
            .cmp(&(other.roles.len(), &other.topology, &other.levels))
            .then_with(|| roles.find(|order| order.is_ne()).unwrap_or(Ordering::Equal))
    }
}

#[derive(Debug)]
pub(super) struct Interner {
    shapes: BTreeMap<Arc<Spec>, Shape>,
    next_id: u64,
    positions: BTreeMap<ResourceName, usize>,
    names: Vec<ResourceName>,
    unused_positions: BTreeSet<usize>,
    sweep_at: usize,
}

impl Default for Interner {
    fn default() -> Self {
        let names = vec![ResourceName::cpu(), ResourceName::memory(), ResourceName::nvidia_gpu()];
        Self {
            shapes: BTreeMap::new(),
            next_id: 0,
            positions: names.iter().cloned().zip([CPU, MEMORY, GPU]).collect(),
            names,
            unused_positions: BTreeSet::new(),
            sweep_at: MIN_SWEEP_SIZE,
        }
    }
}

impl Interner {
    pub(super) fn shape(
        &mut self,
        roles: Vec<RoleView>,
        topology: Option<TopologyRequest>,
        levels: Vec<String>,
        rows: &[Row],
    ) -> Shape {
        let spec = Spec { roles, topology, levels };
        if let Some(shape) = self.shapes.get(&spec) {
            return shape.clone();
        }
        if self.size() >= self.sweep_at {
            self.sweep(rows);
        }
        let spec = Arc::new(spec);
        let shape = Shape(Arc::new(self.compile(Arc::clone(&spec))));
        self.shapes.insert(spec, shape.clone());
        shape
    }

    /// Returns amounts by the position of the resource.
    pub(super) fn dense(&mut self, resources: &Resources) -> Vec<u64> {
        let mut amounts = vec![0; GPU + 1];
        for (name, amount) in resources.iter() {
            let position = self.position(name);
            amounts.resize(amounts.len().max(position + 1), 0);
            amounts[position] = amount;
        }
        amounts
    }

    /// Reverses [`Self::dense`].
    pub(super) fn named(&self, amounts: &[u64]) -> Resources {
        let present = self.names.iter().zip(amounts).filter(|(_, amount)| **amount > 0);
        present.map(|(name, amount)| (name.clone(), *amount)).collect()
    }

    pub(super) fn name(&self, position: usize) -> &ResourceName {
        &self.names[position]
    }

    pub(super) fn size(&self) -> usize {
        self.shapes.len() + self.positions.len()
    }

    fn position(&mut self, name: &ResourceName) -> usize {
        if let Some(position) = self.positions.get(name) {
            return *position;
        }
        let position = self.unused_positions.pop_first().unwrap_or(self.names.len());
        match self.names.get_mut(position) {
            Some(unused) => unused.clone_from(name),
            None => self.names.push(name.clone()),
        }
        self.positions.insert(name.clone(), position);
        position
    }

    fn compile(&mut self, spec: Arc<Spec>) -> Compiled {
        let needs: Vec<Need> = spec.roles.iter().map(|role| self.need(role)).collect();
        let request = spec.topology.clone().or_else(|| spec.implied_request());
        let layout = Layout::new(request.as_ref(), &spec.levels);
        let role_layout = |role: &RoleView| match &role.topology {
            Some(request) => Layout::new(Some(request), &spec.levels),
            None => Layout::new(None, &layout.levels),
        };
        let role_layouts = spec.roles.iter().map(role_layout).collect();
        let mut roles_by_size: Vec<usize> = (0..spec.roles.len()).collect();
        roles_by_size.sort_by_key(|index| {
            let role = &spec.roles[*index];
            let need = &needs[*index];
            let devices = role.request.iter().filter(|(name, _)| name.is_extended());
            let devices = devices.fold(0, |sum: u64, (_, count)| sum.saturating_add(count));
            // Otherwise a spread role could take the node that another one needs, and share it.
            let names_nodes =
                role.rules.affinity.iter().flatten().any(|term| !term.names.is_empty());
            Reverse((names_nodes, devices, need.gpu_share, need.cpu))
        });
        let alike_replicas = (0..spec.roles.len()).map(|role| spec.alike_replicas(role)).collect();
        self.next_id += 1;
        Compiled {
            id: self.next_id,
            spec,
            needs,
            layout,
            role_layouts,
            roles_by_size,
            alike_replicas,
        }
    }

    fn need(&mut self, role: &RoleView) -> Need {
        let amounts: Vec<(usize, u64)> =
            role.request.iter().map(|(name, amount)| (self.position(name), amount)).collect();
        let amount = |resource: usize| role.request.get(&self.names[resource]);
        // Admission rejects a share beside whole GPUs.
        let gpu_share = if amount(GPU) == 0 { role.gpu_share.into() } else { 0 };
        Need {
            cpu: amount(CPU),
            memory: amount(MEMORY),
            gpu_millis: amount(GPU).saturating_mul(MILLIS_PER_GPU).max(gpu_share),
            gpu_share,
            usage_rate: UsageRate::of(&role.request, role.gpu_share),
            amounts,
        }
    }

    /// Forgets the shapes that nobody holds, and the resource names that nothing refers to.
    fn sweep(&mut self, rows: &[Row]) {
        self.shapes.retain(|_, shape| Arc::strong_count(&shape.0) > 1);
        let needs = self.shapes.values().flat_map(|shape| &shape.0.needs);
        let requested: BTreeSet<usize> =
            needs.flat_map(|need| &need.amounts).map(|(position, _)| *position).collect();
        self.positions.retain(|_, position| {
            let is_used = *position <= GPU
                || requested.contains(position)
                || rows.iter().any(|row| row.refers_to(*position));
            if !is_used {
                self.unused_positions.insert(*position);
            }
            is_used
        });
        self.sweep_at = MIN_SWEEP_SIZE.max(2 * self.size());
    }
}
