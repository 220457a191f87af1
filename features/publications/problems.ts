/** The kinds of problems of publications. */
import { defineFault, defineWarning } from '../../lib/core/problem.ts';

export const PUBLICATION_FAILED = defineFault('publication-failed', {
  meaning:
    'A published port leads nowhere: one of its hosts is unreachable, a firewall drops the connections, nothing listens, or a proxy would hide the clients.',
  advice: "run 'weave trace any SERVER PORT', which names the step that fails",
});

export const PUBLICATION_RESTRICTED = defineWarning('publication-restricted', {
  meaning:
    "An access rule, the provider's firewall or a full table keeps at least some clients from a published port, or the port fails over IPv6 only.",
  advice:
    'if all clients should reach the port, add the rule, open the firewall, raise the limit or listen on [::]',
});
