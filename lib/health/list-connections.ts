/** Joins the report's two lists of connections, which have the same order. */
import type {
  ConnectionStatusReport,
  ExtendedStatusReport,
  RouterStatusReport,
} from '../api/status-report.js';

/** A connection's entry in `WeaveNet.connections`. A Weave Net 2 router reports none of it. */
export type ConnectionDetails = Partial<ExtendedStatusReport['connections'][number]>;

export interface Connection extends ConnectionDetails {
  readonly address: string;
  readonly outbound: boolean;
  readonly state: string;
  readonly info: string;
  readonly attributes: ConnectionStatusReport['Attrs'];
}

export const listConnections = ({ Router, WeaveNet }: RouterStatusReport): Connection[] =>
  (Router.Connections ?? []).map((connection, index) => ({
    ...WeaveNet?.connections?.[index],
    address: connection.Address,
    outbound: connection.Outbound,
    state: connection.State,
    info: connection.Info,
    attributes: connection.Attrs,
  }));

export const isEstablished = ({ state }: Connection): boolean => state === 'established';
