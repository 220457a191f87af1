/** Joins the report's two lists of connections, which have the same order. */
import type {
  ConnectionStatusReport,
  ExtendedStatusReport,
  RouterStatusReport,
} from '../api/status-report.js';

/** A connection's entry in `WeaveNet.Connections`. A Weave Net 2 router reports none of it. */
export type ConnectionDetails = Partial<ExtendedStatusReport['Connections'][number]>;

export type Connection = ConnectionStatusReport & ConnectionDetails;

export const listConnections = ({ Router, WeaveNet }: RouterStatusReport): Connection[] =>
  (Router.Connections ?? []).map((connection, index) => ({
    ...WeaveNet?.Connections?.[index],
    ...connection,
  }));

export const isEstablished = ({ State }: ConnectionStatusReport): boolean =>
  State === 'established';
