//! The memory, descriptors and disk of this node, and warnings before any of them runs out.

use crate::Node;
use packhorse_api::status::{AlarmLine, DiskStatus, ProcessStatus};

pub(crate) struct Resources {
    pub(crate) process: ProcessStatus,
    pub(crate) disk: Option<DiskStatus>,
}

impl Resources {
    pub(crate) fn measure(node: &Node) -> Resources {
        let process = node
            .monitoring
            .get()
            .map(|monitoring| (monitoring.process)());
        Resources {
            process: process.unwrap_or_default(),
            disk: node.directory.get().and_then(|directory| directory.disk()),
        }
    }

    pub(crate) fn warnings(&self) -> Vec<AlarmLine> {
        let mut warnings = Vec::new();
        let mut warn = |code: &str, text| {
            warnings.push(AlarmLine {
                code: code.into(),
                text,
            })
        };

        // Below the watermark, the alarm `disk-full` takes over.
        if let Some(disk) = self.disk
            && (disk.watermark_bytes..disk.watermark_bytes.saturating_mul(2))
                .contains(&disk.free_bytes)
        {
            let text = format!(
                "the data disk has {} MiB free, and producers will be blocked at {} MiB; consume \
                 messages, retain fewer, or add space",
                disk.free_bytes >> 20,
                disk.watermark_bytes >> 20
            );
            warn("disk-filling", text);
        }

        if let Some(used) = self.process.resident_bytes
            && let Some(limit) = self.process.memory_limit_bytes
            && used > limit / 10 * 9
        {
            let text = format!(
                "the process uses {} MiB of memory, and its limit is {} MiB; raise that, or lower \
                 limits.memory_bytes",
                used >> 20,
                limit >> 20
            );
            warn("memory-high", text);
        }

        if let Some(used) = self.process.open_descriptors
            && let Some(limit) = self.process.descriptor_limit
            && used > limit / 10 * 8
        {
            let text = format!("{used} of {limit} file descriptors are open; raise ulimit -n");
            warn("descriptors-high", text);
        }
        warnings
    }
}
