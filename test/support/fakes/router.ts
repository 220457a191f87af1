/** The real routes of all features, each backed by a fake, for tests that need a whole API. */

import { createAllowRuleRoutes } from '../../../features/access/http-routes.ts';
import {
  formatAllowRule,
  formatRuleFileLine,
  parseRule,
  parseRuleFile,
} from '../../../features/access/rules/rule.ts';
import {
  createDashboardRoutes,
  type DashboardHistorySource,
} from '../../../features/dashboard/http-routes.ts';
import { createGatewayRoutes } from '../../../features/gateway/http-routes.ts';
import { parseRoutedNetwork } from '../../../features/gateway/route-record.ts';
import { createPolicyRoutes } from '../../../features/kubernetes/network-policy/index.ts';
import type { PolicyService } from '../../../features/kubernetes/network-policy/policy-service.ts';
import {
  createJoinTokenRoutes,
  createMemberApiRoutes,
} from '../../../features/membership/http-routes.ts';
import { createFirewallProbeRoutes } from '../../../host/http-routes.ts';
import { EXIT_ROUTE } from '../../../lib/api/allow-and-route-endpoints.ts';
import type { RunningSettings } from '../../../lib/api/settings-endpoint.ts';
import type { Route } from '../../../lib/core/http/io/route-helpers.ts';
import { createPeerApiRoutes } from '../../../router/peers/http-routes.ts';
import { createLifecycleRoutes } from '../../../router/process/http-routes.ts';
import { createEndpointResolver, createReportRoutes } from '../../../router/report/http-routes.ts';
import { createCniApiRoutes } from '../../../workloads/cni/http-routes.ts';
import type { FeatureContext } from '../../../workloads/context.ts';
import { createWorkloadApiRoutes } from '../../../workloads/http-routes.ts';
import { fake } from '../context.ts';
import { FakeAttachments } from './attachments.ts';
import type { FakeIpam } from './ipam.ts';
import type { FakeNames } from './names.ts';
import { FakeMembers, FakePeers } from './peers.ts';
import { FakeReporter } from './reporter.ts';

/** The settings of an unencrypted router that has never joined a network. */
export const PLAIN_SETTINGS: RunningSettings = {
  options: { mtu: '0', 'ipalloc-range': 'default' },
  passwordCaKey: null,
  passwordFile: null,
  standing: {
    role: null,
    isEphemeral: false,
    caKeys: [],
    hostId: null,
    lastJoin: null,
    hasExpired: false,
    unfinishedTokenId: null,
  },
  hasSuccessor: false,
};

export class FakeRouter {
  settings = PLAIN_SETTINGS;
  /** The calls of all fakes that have no other visible effect, in order. */
  readonly calls: string[] = [];
  readonly resetProblems: string[] = [];
  /** A service that is null is disabled. Set these before calling `routes`. */
  ipam: FakeIpam | null = null;
  names: Omit<FakeNames, 'report'> | null = null;
  policies:
    | (Pick<PolicyService, 'statusText' | 'metrics' | 'explain'> & {
        podAddresses(pod: string): readonly string[];
      })
    | null = null;
  readonly peers = new FakePeers(this.calls, () => this.ipam);
  readonly members = new FakeMembers();
  readonly attachments = new FakeAttachments(this.calls);
  readonly reporter = new FakeReporter(this.peers);
  readonly recorder: DashboardHistorySource = {
    events: [],
    history: { hosts: {}, roundTrips: {} },
  };

  /** Returns the routes of all listeners. */
  routes(): Route[] {
    const { calls, reporter, policies } = this;
    const findEndpoint = createEndpointResolver(reporter, this.attachments, policies);
    return [
      ...createReportRoutes(reporter, findEndpoint),
      ...createPeerApiRoutes(this.peers),
      ...createJoinTokenRoutes(this.peers, null),
      ...createMemberApiRoutes(this.members, () => ({ changed: true, formerNameInRules: null })),
      ...createWorkloadApiRoutes(
        fake<FeatureContext>({ attachments: this.attachments, ipam: this.ipam, names: this.names }),
      ),
      ...createDashboardRoutes(reporter, this.attachments, this.recorder, {
        run: async () => ({ unanswered: [] }),
        refresh: async () => {},
      }),
      ...(policies === null
        ? []
        : createPolicyRoutes(
            fake<PolicyService>({ ...policies, report: () => ({}), podAddresses: () => [] }),
            findEndpoint,
          )),
      ...createFirewallProbeRoutes({
        probeFirewall: async (packets) => packets.map(() => ({ refusal: null, source: null })),
      }),
      ...createGatewayRoutes(
        fake({
          lans: {
            change: ({ action, network }) => {
              if (network !== EXIT_ROUTE && ['add', 'remove', 'accept', 'decline'].includes(action))
                parseRoutedNetwork(network);
              return { changed: true, isSigned: false };
            },
            directory: { list: () => [] },
            diagnose: async () => [],
          },
        }),
      ),
      ...createAllowRuleRoutes({
        confirm: async () => ({ count: 0, unconfirmed: [] }),
        commands: () => ({
          change: async ({ from, to, action }) => {
            calls.push(`${action} ${formatAllowRule(parseRule(from, to))}`);
            return {
              added: action === 'add' ? [`${from} ${to}`] : [],
              removed: action === 'add' ? [] : [`${from} ${to}`],
              granted: [],
              target: to,
              openCommand: null,
              rules: [],
              unmatched: [],
              deniedConnections: [],
              restrictedHosts: [],
              isSigned: false,
            };
          },
          applyFile: async ({ text, mode }) => {
            const added = parseRuleFile(text, parseRule).map((rule) =>
              formatRuleFileLine(rule, '.'),
            );
            calls.push(`${mode} ${added.join(', ')}`);
            const effect = { deniedConnections: [], restrictedHosts: [], isSigned: false };
            return {
              ...effect,
              added,
              removed: [],
              granted: [],
              closed: [],
              count: added.length,
              unmatched: [],
            };
          },
          exportFile: () => '',
        }),
        diagnostics: { probeTargets: async () => [], explain: () => null },
      }),
      ...createCniApiRoutes({
        run: async ({ command, containerId }) => {
          calls.push(`cni ${command} ${containerId}`);
          return { result: null };
        },
      }),
      ...createLifecycleRoutes({
        reset: async () => {
          calls.push('reset');
          return { dbPrefix: '/var/lib/weave/weave', problems: this.resetProblems };
        },
        stop: () => void calls.push('stop'),
        handOver: () => void calls.push('hand-over'),
        describeSettings: () => this.settings,
      }),
    ];
  }
}
