//! Admits clients within the server's limits and its memory budget, and reports where the memory is.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use folio_broker::{MemoryReservation, MemoryUsage};
use folio_sync::Counter;
use futures_util::future::BoxFuture;

use super::Service;
use crate::limits::Share;
use crate::memory::{Admitted, Holder, MemoryPart, MemoryReport, machine, process_bytes};
use crate::refusal::{MEMORY_ADVICE, Refusal};
use crate::topics::non_persistent::Monitor;

const MEASURING_INTERVAL: Duration = Duration::from_secs(1);

/// The memory that is not reserved before it is allocated, as it was last measured.
#[derive(Default)]
pub(super) struct Measured {
    non_persistent: Counter,
    catalog: Counter,
}

/// Charges the non-persistent topics and the catalogue to the budget, until the runtime stops.
pub fn measure_memory(service: Arc<Service>) -> BoxFuture<'static, ()> {
    let mut reservation = service.topics.broker.reserve_memory(0);
    let mut monitor = Monitor::default();
    Box::pin(async move {
        loop {
            let non_persistent = monitor.pass(&service.topics);
            let catalog = service.catalog.memory.charged_bytes();
            service.measured_memory.non_persistent.set(non_persistent);
            service.measured_memory.catalog.set(catalog);

            // Even an empty reservation is refused beyond the limit.
            reservation = reservation.or_else(|| service.topics.broker.reserve_memory(0));
            if let Some(reservation) = &mut reservation {
                reservation.resize(non_persistent + catalog);
            }
            tokio::time::sleep(MEASURING_INTERVAL).await;
        }
    })
}

impl Service {
    /// Reserves the memory of `holder`. Clients retry the refusal, because unloading topics may make room.
    pub fn reserve_memory(&self, holder: Holder) -> Result<MemoryReservation, Refusal> {
        self.topics.broker.reserve_memory(holder.estimated_bytes()).ok_or_else(|| {
            let mebibytes = self.settings.memory_budget.unwrap_or_default() >> 20;
            let noun = holder.noun();
            Refusal::temporary(format!(
                "the server's memory budget of {mebibytes} MiB has no room for another {noun}; {MEMORY_ADVICE}"
            ))
        })
    }

    fn admit(&self, holder: Holder, counted: Option<Share>, max: usize) -> Result<Admitted, Refusal> {
        let counted = counted.ok_or_else(|| {
            let noun = holder.noun();
            Refusal::permanent(format!("the server has reached its limit of {max} {noun}s"))
                .with_phrase(format_args!("Reached the maximum number of {noun}s"))
        })?;
        Ok(Admitted {
            _counted: counted,
            _counted_as_extra: None,
            counted_by_address: None,
            _memory: self.reserve_memory(holder)?,
        })
    }

    pub fn admit_producer(&self) -> Result<Admitted, Refusal> {
        let max = self.limits.max_producers;
        self.admit(Holder::Producer, self.producers.try_add_one(max), max)
    }

    pub fn admit_consumer(&self) -> Result<Admitted, Refusal> {
        let max = self.limits.max_consumers;
        self.admit(Holder::Consumer, self.consumers.try_add_one(max), max)
    }

    /// Returns `true` if the budget has room for a consumer and its connection.
    pub fn has_memory_for_consumer(&self) -> bool {
        let bytes =
            Holder::Connection { has_tls: true }.estimated_bytes() + Holder::Consumer.estimated_bytes();
        self.topics.broker.reserve_memory(bytes).is_some()
    }

    /// Admits a connection of the binary protocol.
    pub fn admit_connection(&self, has_tls: bool) -> Result<Admitted, Refusal> {
        let max = self.limits.max_connections;
        self.admit(Holder::Connection { has_tls }, self.connections.try_add_one(max), max)
    }

    /// Admits the second connection of a client that is relayed to another broker.
    pub fn admit_relay(&self, has_tls: bool) -> Result<Admitted, Refusal> {
        let max = self.limits.max_connections;
        self.admit(Holder::Relay { has_tls }, self.connections.try_add_one(max), max)
    }

    /// Admits a connection to a port of the binary protocol, which also counts against the limit of its `address`.
    pub fn admit_connection_from(&self, address: IpAddr, has_tls: bool) -> Result<Admitted, Refusal> {
        let admitted = self.admit_connection(has_tls)?;
        let Some(max) = self.settings.max_connections_per_address else { return Ok(admitted) };

        let address = address.to_canonical();
        let counted = self.connections_by_address.try_add_one(address, max).ok_or_else(|| {
            Refusal::permanent(format!(
                "Reached the maximum number of connections on address {address}: `brokerMaxConnectionsPerIp` sets \
                 a limit of {max} connections"
            ))
        })?;
        Ok(Admitted { counted_by_address: Some(Box::new(counted)), ..admitted })
    }

    /// Admits an HTTP connection beyond those that are always allowed, if that leaves room for everything else.
    ///
    /// It has not authenticated, so it must not bring the broker to the level at which subscriptions pause.
    pub fn admit_extra_http_connection(&self, has_tls: bool) -> Option<Admitted> {
        let holder = Holder::HttpConnection { has_tls };
        let mut max_extra = usize::MAX;
        if let Some(MemoryUsage { topics, indexes, reserved, admission_limit, .. }) =
            self.topics.broker.memory_usage()
        {
            if topics + indexes + reserved >= admission_limit / 16 * 13 {
                return None;
            }
            max_extra = usize::try_from(admission_limit / 8 / holder.estimated_bytes()).unwrap_or(usize::MAX);
        }

        let extra = self.extra_http_connections.try_add_one(max_extra)?;
        let admitted = self.admit(holder, self.count_http_connection(), self.limits.max_connections).ok()?;
        Some(Admitted { _counted_as_extra: Some(extra), ..admitted })
    }

    /// Counts an HTTP connection against the limit on connections, if that leaves room for the binary protocol.
    pub fn count_http_connection(&self) -> Option<Share> {
        self.connections.try_add_one(self.limits.max_connections / 4 * 3)
    }

    /// Returns where the server's memory is, or `None` if it has no budget.
    pub fn memory_report(&self) -> Option<MemoryReport> {
        let usage = self.topics.broker.memory_usage()?;
        let part =
            |name, description, bytes| MemoryPart { name, description, limits_admission: false, bytes };
        let standing =
            |name, description, bytes| MemoryPart { name, description, limits_admission: true, bytes };
        let process = process_bytes(usage.budget);
        let non_persistent = self.measured_memory.non_persistent.get();
        let catalog = self.catalog.memory.bytes();
        let charged = process + non_persistent + self.measured_memory.catalog.get();
        let clients = usage.reserved.saturating_sub(charged);
        let parts = vec![
            standing("process", "Set aside for the process itself", process),
            standing("topics", "Open topics and subscriptions", usage.topics),
            standing("clients", "Connections, producers, consumers and watchers", clients),
            standing("indexes", "Positions of delayed, queued and unacknowledged messages", usage.indexes),
            standing("non_persistent", "Non-persistent topics and their messages", non_persistent),
            standing("catalog", "Partitioned topics, namespaces and their policies", catalog),
            part("cache", "Cached messages", usage.cache),
            part("reads", "Messages read from storage", usage.reads),
            part("queued", "Messages that wait for a consumer", usage.queued),
            part("publishing", "Messages being stored", usage.publishing),
            part("input", "Messages being received", self.buffers.input_bytes() as u64),
            part("output", "Output that clients have not read", self.buffers.output_bytes() as u64),
        ];
        Some(MemoryReport {
            budget: usage.budget,
            admission_limit: usage.admission_limit,
            resident: machine::resident_bytes(),
            parts,
        })
    }
}
