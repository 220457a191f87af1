/**
 * Declares a JSON endpoint of the control API. The declarations are in `api/`, and both sides are
 * derived from them: `getRoute` and `postRoute` serve endpoints, and `RouterClient.call` calls them.
 */

export interface EndpointOptions {
  /** How long the client waits for the response, or null for no limit. Defaults by method. */
  readonly timeoutMs?: number | null;
  /** The error that the client reports on a 404, which means that the feature is disabled. */
  readonly disabledMessage?: string;
}

interface EndpointBase<Request, Reply> extends EndpointOptions {
  readonly path: string;
  /** Carries the two types for the compiler. It is never set. */
  readonly types?: { readonly request: Request; readonly reply: Reply };
}

/** A read-only endpoint. Its request is a set of query parameters. */
export interface GetEndpoint<Query, Reply> extends EndpointBase<Query, Reply> {
  readonly method: 'GET';
  /** The names of the query parameters. If there are any, the server rejects all other names. */
  readonly query: readonly string[];
}

/** An endpoint whose request is a JSON body. By default, only root may call it. */
export interface PostEndpoint<Body, Reply> extends EndpointBase<Body, Reply> {
  readonly method: 'POST';
}

export type JsonEndpoint<Request, Reply> =
  | GetEndpoint<Request, Reply>
  | PostEndpoint<Request, Reply>;

/** The values of query parameters by name. A client may omit any of them. */
export type QueryValues<Name extends string> = { readonly [Key in Name]?: string | undefined };

export function getEndpoint<Reply, Name extends string = never>(
  path: string,
  options: EndpointOptions & { readonly query?: readonly Name[] } = {},
): GetEndpoint<QueryValues<Name>, Reply> {
  return { method: 'GET', path, query: [], ...options };
}

export function postEndpoint<Body, Reply>(
  path: string,
  options: EndpointOptions = {},
): PostEndpoint<Body, Reply> {
  return { method: 'POST', path, ...options };
}
