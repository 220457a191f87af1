/** Evaluates the results of the network policy churn test. */
import type { PolicyChurnResult } from '../../bench/npc/churn.ts';
import type { SoakCheckResult } from './verdict.ts';

/**
 * The fraction of test connections that may fail although the network policies allow them. Some
 * failures are tolerated because a busy machine occasionally drops a SYN.
 */
const REFUSED_SHARE = 0.01;
const MIN_TRIES = 20;

export function evaluatePolicyChurnResult(result: PolicyChurnResult): SoakCheckResult[] {
  const { late, allowed, refused, differences, comparisons, holdsOpened, holdsOpen } = result;
  const forbidden = result.tries - result.succeeded;
  return [
    {
      what: 'enough probes ran',
      ok: result.succeeded >= MIN_TRIES && forbidden >= MIN_TRIES && comparisons > 0,
      detail: `${result.changes} cluster changes, ${result.succeeded} connections succeeded, ${forbidden} failed`,
    },
    {
      what: 'kernel rules match the policies',
      ok: differences.length === 0,
      detail: `${comparisons} comparisons, ${differences.length} differences`,
    },
    {
      what: 'denied connections are blocked within the grace period',
      ok: late.length === 0,
      detail: `${late.length} of ${result.tries} probes`,
    },
    {
      what: 'allowed connections succeed',
      ok: refused <= allowed * REFUSED_SHARE,
      detail: `${refused} of ${allowed} failed`,
    },
    {
      what: 'established connections stay open',
      ok: holdsOpened > 0 && holdsOpen === holdsOpened,
      detail: `${holdsOpen} of ${holdsOpened}`,
    },
    {
      what: 'all nftables transactions succeeded',
      ok: result.failures === 0,
      detail: `${result.failures} transactions failed, controller RSS ${result.residentMb.toFixed(0)} MB`,
    },
  ];
}
