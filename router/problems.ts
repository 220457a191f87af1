/** The kinds of problems with the router's installation, settings, stored state and data plane. */
import { adviseOnPod } from '../lib/core/pod-advice.ts';
import { defineFault, defineWarning } from '../lib/core/problem.ts';

export const NOT_AT_BOOT = defineWarning('not-at-boot', {
  meaning:
    'The installed router will not start at boot, because `weave.service` is missing, is not enabled, or starts another copy.',
  advice: 'install the package, and enable its weave.service',
});

export const OUTSIDE_SERVICE = defineWarning('outside-service', {
  meaning: 'The router was started outside `weave.service`, so it is not the installed one.',
  advice: "save the router's options in weave.yaml, then run 'systemctl enable --now weave'",
});

export const VERSION_DIFFERS = defineWarning('version-differs', {
  meaning: 'The program has been replaced, but the previous version is still running.',
  advice: 'restart the router',
});

export const UPGRADE_FAILED = defineFault('upgrade-failed', {
  meaning:
    'The installed version has not replaced the running one, so it would probably fail at boot too.',
  advice: "see 'journalctl -t weave -p err', or reinstall the running version",
});

export const SETTING_NOT_APPLIED = defineWarning('setting-not-applied', {
  meaning:
    'A setting in `weave.yaml` is not in effect: it needs a restart, another source overrides it, or the reload failed.',
  advice: "correct the settings, test them with 'weaver --check-config', and reload the router",
  adviceOnNode: adviseOnPod,
});

export const STATE_DAMAGED = defineWarning('state-damaged', {
  meaning: 'A state file was damaged or deleted, so the router started without its contents.',
  advice: 'set again what was lost, and delete the copy of the damaged file',
});

export const LEGACY_DATABASE_NEWER = defineWarning('legacy-database-newer', {
  meaning:
    "Weave Net 2 has changed its database since this router's state was created, and those changes are unknown here.",
  advice: 'import the database again, or rename it to ignore it',
});

export const DATA_PLANE_DEGRADED = defineWarning('data-plane-degraded', {
  meaning: 'The data plane runs without an offload or a lane, so throughput may be lower.',
  advice: 'fix the cause and restart the router, or turn that part off with --disable or --lanes',
});

export const DUPLICATE_MAC = defineWarning('duplicate-mac', {
  meaning:
    'A MAC address appears on two hosts: two workloads use it, or another network connects the bridges.',
  advice: "change one workload's MAC address, or detach that network from one of the bridges",
});
