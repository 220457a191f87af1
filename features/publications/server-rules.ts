/** Builds the nftables chains with which a server forwards its published ports. */

import { MARKS, stage } from '../../host/firewall/layout.ts';
import type { NftChains } from '../../host/firewall/nft-table-spec.ts';
import { drop, familyKeyword } from '../../host/firewall/rule-syntax.ts';
import type { BootProtection } from '../../host/reconciler/kernel-plan.ts';
import { joinHostPort } from '../../lib/core/ip.ts';
import {
  count,
  type FamilyPlan,
  listNonClientNetworks,
  matchConnections,
  matchPorts,
  PROBE_SOURCES,
  toSet,
} from './family-plan.ts';
import { isRange, type Ports } from './publication.ts';

export function buildServerChains(plan: FamilyPlan): NftChains {
  const { family, served, unservedPorts, bridge } = plan;
  if (served.length + unservedPorts.length === 0) return {};
  const ip = familyKeyword(family);
  const perConnection = (render: (match: string, ports: Ports) => string[]): string[] =>
    served.flatMap(({ server: { ports }, to }) =>
      render(`ct status dnat ct reply ${ip} saddr ${to} ${matchConnections(ports)}`, ports),
    );
  return {
    translate: {
      hook: stage('ip.prerouting.publications'),
      rules: [
        `iifname "${bridge.name}" return`,
        `${ip} saddr ${toSet(listNonClientNetworks(family, plan.internalNetworks))} return`,
        'fib daddr type != local return',
        ...served.map(({ server: { ports }, target, to }) => {
          const destination = isRange(ports) ? to : joinHostPort(to, target.ports.first);
          return `${matchPorts(ports)} ${count(ports, 'arrived')} dnat to ${destination}`;
        }),
        // Otherwise a program of this host would get the clients while the target is down.
        ...unservedPorts.map((ports) => `${matchPorts(ports)} ${drop('outsider-denied')}`),
      ],
    },
    'keep-client': {
      hook: stage('ip.postrouting.publication-clients'),
      rules: [
        `meta mark ${MARKS.publicationProbe} oifname "${bridge.name}" snat to ${PROBE_SOURCES[family]}`,
        // This SNAT keeps the address, but makes the kernel skip later source NAT chains.
        ...perConnection((match, ports) => [
          `${match} ${count(ports, 'forwarded')} snat to ${ip} saddr`,
        ]),
      ],
    },
    count: {
      hook: stage('ip.forward.publications'),
      rules: perConnection((match, ports) => [
        `${match} ct direction original ${count(ports, 'received')}`,
        `${match} ct direction reply ${count(ports, 'sent')}`,
      ]),
    },
  };
}

/** Returns the ports whose clients no program of this host may get while it boots. */
export const compileBootProtection = (plans: readonly FamilyPlan[]): BootProtection => ({
  published: plans.map(({ family, served, unservedPorts, internalNetworks }) => ({
    ports: [...served.map(({ server }) => server.ports), ...unservedPorts].map(matchPorts),
    nonClients: listNonClientNetworks(family, internalNetworks),
  })),
});
