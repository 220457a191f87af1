/** A source or destination of benchmark traffic: a network namespace and its IP address. */
export interface BenchEndpoint {
  readonly netns: string;
  readonly address: string;
}
