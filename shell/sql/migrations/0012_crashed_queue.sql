-- The queue that a run was delivering from when it crashed. Only its messages can be dead-lettered for that crash.
ALTER TABLE packhorse.run ADD COLUMN crashed_queue int8;
