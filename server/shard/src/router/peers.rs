//! The interest of other servers in a pattern or a subject.

use crate::cluster::link::{Link, LinkId};
use std::rc::Rc;

#[derive(Clone, Debug)]
pub struct PeerInterest {
    pub group: Option<Rc<str>>,
    pub link: Rc<Link>,
    /// The leaf cluster that has the subscribers.
    pub origin: Option<Rc<str>>,
    pub weight: u32,
    /// The peer leads to members of an in-memory ack group, and takes replayed jobs for them.
    pub acknowledges: bool,
}

impl PeerInterest {
    fn key(&self) -> (Option<&str>, LinkId, Option<&str>) {
        (self.group.as_deref(), self.link.id, self.origin.as_deref())
    }
}

/// Sorted by group, with plain interest first. A subject that matches one pattern shares that pattern's list.
#[derive(Clone, Debug, Default)]
pub struct Peers(Option<Rc<Vec<PeerInterest>>>);

impl Peers {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    #[inline]
    pub fn all(&self) -> &[PeerInterest] {
        self.0.as_ref().map_or(&[], |all| all)
    }

    /// The members of a queue group, or the plain interest.
    pub fn of(&self, group: Option<&str>) -> &[PeerInterest] {
        let rest = &self.all()[self.all().partition_point(|peer| peer.group.as_deref() < group)..];
        &rest[..rest.partition_point(|peer| peer.group.as_deref() == group)]
    }

    pub fn has_groups(&self) -> bool {
        self.all().last().is_some_and(|peer| peer.group.is_some())
    }

    /// A weight of 0 removes the interest.
    pub(super) fn set(&mut self, interest: PeerInterest) {
        let all = Rc::make_mut(self.0.get_or_insert_with(|| Rc::new(Vec::with_capacity(1))));
        match (all.binary_search_by(|known| known.key().cmp(&interest.key())), interest.weight) {
            (Ok(place), 0) => _ = all.remove(place),
            (Ok(place), _) => all[place] = interest,
            (Err(_), 0) => {}
            (Err(place), _) => all.insert(place, interest),
        }
        self.0.take_if(|all| all.is_empty());
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(&PeerInterest) -> bool) {
        if let Some(all) = self.0.as_mut().filter(|all| !all.iter().all(&keeps)) {
            Rc::make_mut(all).retain(keeps);
        }
        self.0.take_if(|all| all.is_empty());
    }

    /// Adds the interest in another pattern. [`Peers::settle`] must follow.
    #[inline(never)]
    pub(super) fn merge(&mut self, more: &Peers) {
        match &mut self.0 {
            None => self.clone_from(more),
            Some(all) => Rc::make_mut(all).extend_from_slice(more.all()),
        }
    }

    #[inline(never)]
    pub(super) fn settle(&mut self) {
        // A list that is still shared came from one pattern.
        let Some(all) = self.0.as_mut().and_then(Rc::get_mut) else { return };
        all.sort_by(|one, other| one.key().cmp(&other.key()));
        all.dedup_by(|more, kept| {
            let is_same = more.key() == kept.key();
            kept.weight = kept.weight.saturating_add(if is_same { more.weight } else { 0 });
            kept.acknowledges |= is_same && more.acknowledges;
            is_same
        });
    }

    #[inline]
    pub(super) fn heap_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |all| (1 + all.len()) * size_of::<PeerInterest>())
    }
}
