/** The endpoints of `weave allow` and `weave route`, with their request and reply types. */
import { getEndpoint, postEndpoint } from '../core/json-endpoint.js';
import type { ExplainReply } from './policies.js';

export const RuleEndpoints = {
  change: postEndpoint<RuleRequest, RuleReply>('/rules'),
  /**
   * Explains whether the rules allow a connection. `from` and `to` are addresses or peer names.
   * The reply is null if there are no rules.
   */
  explain: getEndpoint<ExplainReply | null, 'from' | 'to' | 'port'>('/rules/explain', {
    query: ['from', 'to', 'port'],
  }),
};

export const LanRouteEndpoints = {
  list: getEndpoint<readonly RouteView[]>('/routes'),
  change: postEndpoint<RouteRequest, readonly RouteView[]>('/routes'),
};

/** Body of `POST /rules`. */
export interface RuleRequest {
  readonly from: string;
  /** `TO[:PORT]` */
  readonly to: string;
  readonly action: 'add' | 'remove';
  /** Changes nothing, and tells what would happen. */
  readonly isDryRun?: boolean | undefined;
}

export interface RuleReply {
  readonly target: string;
  /** All of the target, afterwards: `web -> db tcp/5432`. */
  readonly rules: readonly string[];
  /** Names in the rule that have no address at present. */
  readonly unknown: readonly string[];
  /** Who has a TCP connection to the target that the change ends, as far as this host sees. */
  readonly cutOff: readonly string[];
  /** Hosts that accept less after the change. */
  readonly closedHosts: readonly { readonly name: string; readonly isThisHost: boolean }[];
}

/** In the report, while there are rules. */
export interface ReportRules {
  readonly Rules: readonly string[];
  /** Hosts that don't enforce them, or not in full: `host4 (Weave Net 2)`. */
  readonly Unenforced: readonly string[];
  /** On this host in the last hour, newest first. Of a flood only a part is counted. */
  readonly Refused: readonly { readonly Text: string; readonly Packets: number }[];
}

/** Body of `POST /routes`. */
export interface RouteRequest {
  readonly network: string;
  readonly action: 'add' | 'remove';
}

/** A network that hosts offer. The replies of `/routes` are lists of these. */
export interface RouteView {
  readonly network: string;
  /** Nicknames; the first one is in use. */
  readonly gateways: readonly string[];
  /** A sentence for each host that doesn't take the route. */
  readonly exceptions: readonly string[];
}

export const refusedLine = ({ Text, Packets }: ReportRules['Refused'][number]): string =>
  `${Text} (${Packets} ${Packets === 1 ? 'packet' : 'packets'})`;
