//! Interrupts each long operation with each kind of fault, at a seeded moment, under load, with TLS and keys.
//!
//! In every cell, no acknowledged write is lost, the verdict agrees with what a client sees, and the operation ends: by itself, by
//! being undone, or by the command that the status names. `.ci/deep matrix` runs all cells, and `.ci/run operations` the `sample`.

mod faults;
mod rows;
mod scene;

use self::{faults::Fault, rows::Row, scene::Scene};

fn run(row: Row, fault: Fault) {
    let mut scene = Scene::new(row, fault);
    scene.begin();
    scene.wait_for_moment();
    scene.inject(fault);
    scene.conclude();
}

macro_rules! cells {
    ($($name:ident: $row:ident, $fault:ident;)*) => {$(
        #[test]
        #[ignore = "needs namespaces: .ci/deep matrix"]
        fn $name() {
            super::run(super::Row::$row, super::Fault::$fault);
        }
    )*};
}

/// One cell of each column.
mod sample {
    cells! {
        replace_while_the_source_restarts: Replace, SourceRestarts;
        move_without_its_source: Move, SourceLost;
        healing_while_the_receiver_restarts: Healing, ReceiverRestarts;
        takeover_without_its_receiver: Takeover, ReceiverLost;
        recovery_without_its_tool: Recovery, ToolKilled;
        switch_with_a_cut_link: Switch, CutLink;
        add_with_a_full_disk: Add, FullDisk;
        backup_beside_a_slot_move: Backup, SecondOperation;
    }
}

mod others {
    cells! {
        add_without_its_source: Add, SourceLost;
        add_without_its_receiver: Add, ReceiverLost;
        add_without_its_tool: Add, ToolKilled;
        add_beside_a_transfer: Add, SecondOperation;
        replace_while_the_receiver_restarts: Replace, ReceiverRestarts;
        replace_without_its_tool: Replace, ToolKilled;
        replace_with_a_cut_link: Replace, CutLink;
        replace_beside_a_transfer: Replace, SecondOperation;
        remove_while_the_source_restarts: Remove, SourceRestarts;
        remove_without_its_tool: Remove, ToolKilled;
        remove_with_a_cut_link: Remove, CutLink;
        takeover_while_the_source_restarts: Takeover, SourceRestarts;
        takeover_with_a_cut_link: Takeover, CutLink;
        healing_while_the_source_restarts: Healing, SourceRestarts;
        healing_with_a_cut_link: Healing, CutLink;
        healing_with_a_full_disk: Healing, FullDisk;
        move_while_the_receiver_restarts: Move, ReceiverRestarts;
        move_with_a_cut_link: Move, CutLink;
        move_with_a_full_disk: Move, FullDisk;
        move_beside_a_backup: Move, SecondOperation;
        growth_while_the_source_restarts: Growth, SourceRestarts;
        growth_without_its_receiver: Growth, ReceiverLost;
        growth_with_a_cut_link: Growth, CutLink;
        shrink_while_the_source_restarts: Shrink, SourceRestarts;
        shrink_while_the_receiver_restarts: Shrink, ReceiverRestarts;
        shrink_with_a_full_disk: Shrink, FullDisk;
        switch_without_its_source: Switch, SourceLost;
        switch_while_the_receiver_restarts: Switch, ReceiverRestarts;
        switch_beside_a_backup: Switch, SecondOperation;
        recovery_while_the_source_restarts: Recovery, SourceRestarts;
        recovery_with_a_full_disk: Recovery, FullDisk;
        recovery_beside_another_one: Recovery, SecondOperation;
        backup_without_its_source: Backup, SourceLost;
        backup_without_its_tool: Backup, ToolKilled;
        backup_with_a_full_disk: Backup, FullDisk;
        upgrade_while_the_source_restarts: Upgrade, SourceRestarts;
        upgrade_while_the_receiver_restarts: Upgrade, ReceiverRestarts;
        upgrade_with_a_cut_link: Upgrade, CutLink;
    }
}
