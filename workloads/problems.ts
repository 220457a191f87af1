/** The kinds of problems of workloads and their addresses. See also names/ and vms/. */
import { defineWarning } from '../lib/core/problem.ts';

export const RANGE_IGNORED = defineWarning('range-ignored', {
  meaning: 'A changed allocation range is ignored, because workloads still use the previous one.',
  advice:
    "restore the previous setting; if the range must change, run 'weave reset' on all hosts, create the network and its access rules again, and reattach the workloads",
  adviceOnNode: () => 'if allocation fails, uninstall and reinstall Weave Net',
});

export const NO_HOST_ADDRESS = defineWarning('no-host-address', {
  meaning: 'This host has no overlay address in a subnet, so it cannot be a gateway there.',
  advice:
    "if the subnet overlaps the underlay, set a different --ipalloc-range on all hosts; otherwise run 'weave expose --closed'",
});

export const RENUMBERED = defineWarning('renumbered', {
  meaning: 'Local workloads lost their addresses in the last ten minutes, because of a conflict.',
  advice: 'update any settings that contain the old addresses',
});

export const WORKLOAD_SETTINGS_LOST = defineWarning('workload-settings-lost', {
  meaning: "A workload's names are missing from the saved state, so access rules may block it.",
  advice: "repeat its 'weave attach' command, including any addresses and --name options",
});

export const COMPOSE_SERVICE_SPLIT = defineWarning('compose-service-split', {
  meaning:
    'A Compose project differs from its placement, or a service with a volume runs on several hosts.',
  advice: "say where each service runs with 'weave compose', and run the command that it prints",
});

export const CONTAINER_LABEL_AMBIGUOUS = defineWarning('container-label-ambiguous', {
  meaning:
    'A label that would name a container may come from its image, so it is ignored and access rules may block the container.',
  advice: 'recreate the container from an image that does not have the label',
});
