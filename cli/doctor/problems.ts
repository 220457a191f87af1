/** The kinds of problems that only the probes of `weave doctor` find. */
import { adviseOnPod } from '../../lib/core/pod-advice.ts';
import { defineFault, defineWarning } from '../../lib/core/problem.ts';

export const NO_ROUTER = defineFault('no-router', {
  meaning: 'No router is running on this host, or none can start.',
  advice: "remove the cause, if there is one, and run 'weave launch'",
  adviceOnNode: adviseOnPod,
});

export const SELF_TEST_FAILED = defineFault('self-test-failed', {
  meaning: 'The router is running, but its API, bridge or DNS server does not work.',
  advice: "if this persists, see the router's log",
});

export const SINGLE_PUBLIC_HOST = defineWarning('single-public-host', {
  meaning: 'Other sites reach only one of the hosts in a private network, and depend on it.',
  advice: "give a second host a public address, and open the router's TCP and UDP port there",
});
