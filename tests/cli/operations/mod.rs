//! Running voters: membership, tickets, health, backups, failing disks and recovery.

mod addresses;
mod alerts;
mod backup;
mod corruption;
mod disasters;
mod empty_disks;
mod failed_disk;
mod file_permissions;
mod first_start;
mod full_disk;
mod health;
mod inspect;
mod members;
mod refusals;
mod relay;
mod restored_disks;
mod scheduled_backups;
mod scrapes;
mod shutdown;
mod split_brain;
mod stalls;
mod tickets;
mod voter_states;
