//! The tagged fields that must work between the commands and brokers of two releases.
//!
//! A rolling upgrade or a rollback runs with the commands of either release, and a broker of either
//! release can be the controller, which runs the balancer. Release 0.7.0 has no [`crate::Query`],
//! so these facts keep the encoding of that release. They have no other encoding.
//!
//! | Fields | Reason |
//! | --- | --- |
//! | [`health`] | `drave cluster health` gates each restart. The balancer plans from the same fields. |
//! | [`group_pause`] | Paused groups are listed before an upgrade. |
//! | [`reassignment_options`], [`FORWARD_RESET`] | A broker that ignored them would make another change than the requested one. |
//! | [`STARTING_BROKER`] | Every command must notice a restarted broker without a timeout. |
//!
//! Add no field here, and change none: add a query instead. Other clients and other broker
//! implementations ignore these fields. Each tag has one meaning, and all numbers are big-endian.

mod broker_ids;
pub mod group_pause;
pub mod health;
pub mod reassignment_options;

const REPLICA_PROGRESS: i32 = 7_283;
const METADATA_STATE: i32 = 7_284;
const REFUSALS: i32 = 7_285;
const REASSIGNMENT_OPTIONS: i32 = 7_286;
/// An empty field of a Metadata request, with which drave's client declares that it accepts a
/// response without brokers. A starting broker can then report immediately that it has no metadata
/// yet. Other clients would interpret such a response as a cluster without brokers.
pub const STARTING_BROKER: i32 = 7_287;
const INTERNAL_GROUPS: i32 = 7_288;
const PLACEMENT_STATE: i32 = 7_289;
const GROUP_PAUSE: i32 = 7_291;
/// An empty field that marks a forward reset in a partition of an AlterShareGroupOffsets request. A
/// retry then keeps the settled records too, although the start offset has already moved.
pub const FORWARD_RESET: i32 = 7_293;
const STALLED_REPLICAS: i32 = 7_295;
const HIDDEN_TOPICS: i32 = 7_296;
const DISK_FULL: i32 = 7_297;
const FAULTS: i32 = 7_299;
const WARNINGS: i32 = 7_301;
