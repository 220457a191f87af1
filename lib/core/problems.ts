/** The kinds of problems that any part of the router can have. */
import { adviseOnPod } from './pod-advice.ts';
import { defineFault, defineWarning } from './problem.ts';

/**
 * The subject is `AREA/OPERATION`, optionally followed by `/OBJECT`. The first two parts become a
 * label in the metrics, so they must be constants.
 */
export const OPERATION_FAILED = defineWarning('operation-failed', {
  meaning: 'The router failed to do what the message says, and keeps trying.',
  advice: "the router keeps trying; if this persists, see the router's log",
});

export const PROTECTION_FAILED = defineFault('protection-failed', {
  meaning: 'The router failed to install rules that filter or confine traffic, and keeps trying.',
  advice: "the router keeps trying; check that 'nft list tables' works, and see the router's log",
});

export const FIREWALL_BLOCKS = defineFault('firewall-blocks', {
  meaning: 'This host drops traffic that Weave Net needs.',
  advice: "check this host's firewall and routes for the traffic in the message",
});

export const FIREWALL_RESTRICTS = defineWarning('firewall-restricts', {
  meaning: 'This host drops some traffic, possibly on purpose. The message says which.',
  advice: "if that is not intended, check this host's firewall and routes",
});

export const CONFIG_INVALID = defineFault('config-invalid', {
  meaning: 'The settings are invalid, so the next start of the router will fail.',
  advice: "correct weave.yaml, and test it with 'weaver --check-config'",
  adviceOnNode: adviseOnPod,
});

export const LISTENER_FAILED = defineWarning('listener-failed', {
  meaning: 'An optional listener, such as the dashboard, is not reachable at its address.',
  advice: "stop the conflicting program, if there is one, or change the listener's address",
});
