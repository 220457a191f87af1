/** Brings the router's view of the other hosts up to date before a command reports on them. */

import { SURVEY_ENDPOINT } from '../lib/api/host-survey.ts';
import { LIVENESS_ENDPOINT, MAX_DELIVERY_CHECKS } from '../lib/api/probe-endpoints.ts';
import { ApiResponseError } from '../lib/api/transport.ts';
import { joinLabels } from '../lib/core/untrusted-text.ts';
import type { CommandContext } from './command-interface.ts';

const MAX_NAMED_HOSTS = 5;

/**
 * Asks the router to probe all hosts, and prints a note if the result is inconclusive for some.
 * @param withDelivery Whether to check as well that frames pass from bridge to bridge.
 * @returns The RTT in milliseconds to each host that replied, by peer name.
 */
export async function checkLiveness(
  { router, printNote }: Pick<CommandContext, 'router' | 'printNote'>,
  withDelivery = false,
): Promise<Record<string, number>> {
  try {
    const query = withDelivery ? { delivery: 'true' } : {};
    const { silent, roundTripsMs, unchecked = [] } = await router.call(LIVENESS_ENDPOINT, query);
    if (silent.length > 0) {
      const hosts = joinLabels(silent, MAX_NAMED_HOSTS);
      printNote(`UNKNOWN: no reply from ${hosts} yet, so what follows may be out of date`);
    }
    const others = unchecked.filter((host) => !silent.includes(host));
    if (others.length > 0)
      printNote(
        `UNCHECKED: delivery to ${joinLabels(others, MAX_NAMED_HOSTS)}; each run tests up to ${MAX_DELIVERY_CHECKS} hosts, which must run Weave Net 3 and reply`,
      );
    return roundTripsMs;
  } catch (error) {
    // Weave Net 2 lacks the endpoint. Any other refusal also affects the command's own requests.
    if (!(error instanceof ApiResponseError)) throw error;
    return {};
  }
}

/** Has the router ask the other hosts about themselves. Returns those that have not answered. */
export async function askOtherHosts({
  router,
}: Pick<CommandContext, 'router'>): Promise<readonly string[]> {
  try {
    return (await router.call(SURVEY_ENDPOINT, {})).unanswered;
  } catch (error) {
    if (!(error instanceof ApiResponseError)) throw error;
    return [];
  }
}
