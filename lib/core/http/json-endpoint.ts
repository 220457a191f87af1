/**
 * Types for declaring the JSON endpoints of the control API. The declarations are in `lib/api/`,
 * and are shared by the server and the client. The server implements an endpoint with
 * `createGetRoute` or `createPostRoute`, and the client calls it with `RouterClient.call`.
 */

export interface EndpointOptions {
  /**
   * How long the client waits for the response, or null for no limit. The default depends on the
   * HTTP method.
   */
  readonly timeoutMs?: number | null;
  /**
   * The error message that the client shows if the router responds with status 404. The router does
   * so when the feature that provides the endpoint is disabled.
   */
  readonly disabledMessage?: string;
}

interface EndpointBase<Request, Reply> extends EndpointOptions {
  readonly path: string;
  /**
   * A phantom field that carries the request and reply types for the TypeScript compiler. It is
   * never set at runtime.
   */
  readonly types?: { readonly request: Request; readonly reply: Reply };
}

/** A read-only endpoint. Its request is a set of query parameters. */
export interface GetEndpoint<Query, Reply> extends EndpointBase<Query, Reply> {
  readonly method: 'GET';
  /**
   * The names of the accepted query parameters. Unless this list is empty, the server rejects any
   * other parameter.
   */
  readonly query: readonly string[];
}

/** An endpoint whose request is a JSON body. By default, only root may call it. */
export interface PostEndpoint<Body, Reply> extends EndpointBase<Body, Reply> {
  readonly method: 'POST';
}

export type JsonEndpoint<Request, Reply> =
  GetEndpoint<Request, Reply> | PostEndpoint<Request, Reply>;

/** The values of query parameters by name. A client may omit any of them. */
export type QueryValues<Name extends string> = { readonly [Key in Name]?: string | undefined };

export function defineGetEndpoint<Reply, Name extends string = never>(
  path: string,
  options: EndpointOptions & { readonly query?: readonly Name[] } = {},
): GetEndpoint<QueryValues<Name>, Reply> {
  return { method: 'GET', path, query: [], ...options };
}

export function definePostEndpoint<Body, Reply>(
  path: string,
  options: EndpointOptions = {},
): PostEndpoint<Body, Reply> {
  return { method: 'POST', path, ...options };
}

/**
 * The response header that takes the place of a reply's `changed` field on the routes of Weave
 * Net 2, whose bodies must stay as they are. Its value is `true` or `false`.
 */
export const CHANGED_HEADER = 'weave-changed';
