/** Brings the router's view of the other hosts up to date before a command reports on them. */

import { LIVENESS_ENDPOINT } from '../lib/api/probe-endpoints.js';
import { ApiResponseError } from '../lib/api/transport.js';
import { joinLabels } from '../lib/core/untrusted-text.js';
import type { CommandContext } from './command-interface.js';

const MAX_NAMED_HOSTS = 5;

/** Asks the router to probe all hosts, and prints a note if the result is inconclusive for some. */
export async function checkLiveness({
  router,
  printNote,
}: Pick<CommandContext, 'router' | 'printNote'>): Promise<void> {
  try {
    const { silent } = await router.call(LIVENESS_ENDPOINT, {});
    if (silent.length === 0) return;
    const hosts = joinLabels(silent, MAX_NAMED_HOSTS);
    printNote(`UNKNOWN: no reply from ${hosts} yet, so what follows may be out of date`);
  } catch (error) {
    // Weave Net 2 lacks the endpoint. Any other refusal also affects the command's own requests.
    if (!(error instanceof ApiResponseError)) throw error;
  }
}
