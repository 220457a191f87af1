/** The real routes of all features, each backed by a fake, for tests that need a whole API. */
import { cniRoutes } from '../../../cni/routes.js';
import type { Route } from '../../../core/io/route-helpers.js';
import { dashboardRoutes, type RecordedHistory } from '../../../dashboard/routes.js';
import { hostRoutes } from '../../../host/http-routes.js';
import { lanGatewayRoutes } from '../../../host/lan-gateway/routes.js';
import { allowRoutes } from '../../../policy/allow/routes.js';
import { formatAllowRule, parseRule } from '../../../policy/allow/rule.js';
import { type PolicyControl, policyRoutes } from '../../../policy/network-policy/routes.js';
import { memberRoutes, peerRoutes } from '../../../router/peers/routes.js';
import { lifecycleRoutes } from '../../../router/process/routes.js';
import {
  type EndpointSources,
  endpointFinder,
  endpointRoute,
  reportRoutes,
} from '../../../router/report/routes.js';
import type { NamesControl } from '../../../workloads/names/names-control.js';
import { workloadRoutes } from '../../../workloads/routes.js';
import { FakeAttachments } from './attachments.js';
import type { FakeIpam } from './ipam.js';
import { FakeMembers, FakePeers } from './peers.js';
import { FakeReporter } from './reporter.js';

export class FakeRouter {
  /** The calls of all fakes that have no other visible effect, in order. */
  readonly calls: string[] = [];
  /** A service that is null is disabled. Set these before calling `routes`. */
  ipam: FakeIpam | null = null;
  names: NamesControl | null = null;
  policies: (PolicyControl & Pick<EndpointSources, 'podAddresses'>) | null = null;
  readonly peers = new FakePeers(this.calls, () => this.ipam);
  readonly members = new FakeMembers();
  readonly attachments = new FakeAttachments(this.calls);
  readonly reporter = new FakeReporter(this.peers);
  readonly recorder: RecordedHistory = { events: [], history: { hosts: {}, roundTrips: {} } };

  /** Returns the routes of all listeners. */
  routes(): Route[] {
    const { calls, reporter, policies } = this;
    const sources = {
      report: () => reporter.report(),
      readiness: () => reporter.health.ready(),
      attachments: () => this.attachments.list(),
      podAddresses: (pod: string) => policies?.podAddresses(pod) ?? [],
    };
    const findEndpoint = endpointFinder(sources);
    return [
      ...reportRoutes(reporter),
      endpointRoute(findEndpoint),
      ...peerRoutes(this.peers),
      ...memberRoutes(this.members),
      ...workloadRoutes(this),
      ...dashboardRoutes(sources, this.recorder),
      ...(policies === null ? [] : policyRoutes(policies, findEndpoint)),
      ...hostRoutes({
        probeFirewall: async (packets) => packets.map(() => ({ refusal: null, source: null })),
      }),
      ...lanGatewayRoutes({ change: async () => {}, list: () => [] }),
      ...allowRoutes({
        change: async ({ from, to, action }) => {
          calls.push(`${action} ${formatAllowRule(parseRule(from, to))}`);
          return { target: to, rules: [], unknown: [], cutOff: [], restrictedHosts: [] };
        },
        explain: () => null,
      }),
      ...cniRoutes({
        run: async ({ command, containerId }) => {
          calls.push(`cni ${command} ${containerId}`);
          return { result: null };
        },
      }),
      ...lifecycleRoutes({
        reset: async () => {
          calls.push('reset');
          return '/var/lib/weave/weave';
        },
        stop: () => void calls.push('stop'),
        handOver: () => void calls.push('hand-over'),
      }),
    ];
  }
}
