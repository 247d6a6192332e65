// How often services call each other, with how many errors and how fast: what Envoys tell Prometheus, when
// `ui_config` has a `metrics_provider` and a `metrics_proxy` that lead there.

import { follow, json } from "./api.js";
import { edgeKey } from "./pairs.js";
import { DEFAULT, enc, place, qualified } from "./place.js";

const PROXY = "/v1/internal/ui/metrics-proxy/api/v1/query?query=";
const ends = () =>
  `consul_source_service, consul_destination_service${place.ns && ", consul_source_namespace, consul_destination_namespace"}`;

/** Over a minute, for all calls to and from a service; without one, for those of the namespace or the whole mesh. */
function rates(metric, name) {
  if (!name && !place.ns) return `rate(${metric}{consul_source_service!="", consul_destination_service!=""}[1m])`;
  const end = (side) =>
    `consul_${side}_service${name ? "=" : "!="}${JSON.stringify(name)}${place.ns && `, consul_${side}_namespace=${JSON.stringify(place.ns)}`}`;
  return `rate(${metric}{${end("source")}, consul_destination_service!=""}[1m]) or rate(${metric}{${end("destination")}}[1m])`;
}

const serviceOf = (metric, side) =>
  qualified(metric[`consul_${side}_service`] || "", metric[`consul_${side}_namespace`] || DEFAULT);
const keyOf = ({ metric }) => edgeKey(serviceOf(metric, "source"), serviceOf(metric, "destination"));

/**
 * Calls `render` with a map from `edgeKey` to figures like the built-in ones, now and every few seconds; never when
 * nothing is configured.
 */
export async function followRates(name, signal, render) {
  const agent = await json("GET", "/v1/agent/self", { signal }).catch(() => null);
  const { MetricsProvider: provider, MetricsProxy: proxy } = agent?.DebugConfig?.UIConfig || {};
  if (provider !== "prometheus" || !proxy?.BaseURL || signal.aborted) return;
  const requests = new Map(),
    latencies = new Map();
  const draw = () =>
    render(
      new Map(
        [...requests].map(([key, { all, failed }]) => [
          key,
          { Requests: all, Connections: 0, Errors: failed, Denied: 0, P95: latencies.get(key), Seconds: 1 },
        ]),
      ),
    );
  const ask = (query, take) =>
    follow(
      PROXY + enc(query),
      signal,
      (answer) => {
        take(answer?.data?.result || []);
        draw();
      },
      { fail: () => {} },
    );
  ask(`sum by (${ends()}, envoy_response_code_class) (${rates("envoy_cluster_upstream_rq_xx", name)})`, (rows) => {
    requests.clear();
    for (const row of rows) {
      const sum = requests.get(keyOf(row)) || { all: 0, failed: 0 },
        value = Number(row.value[1]);
      sum.all += value;
      if (row.metric.envoy_response_code_class === "5") sum.failed += value;
      requests.set(keyOf(row), sum);
    }
  });
  ask(
    `histogram_quantile(0.95, sum by (${ends()}, le) (${rates("envoy_cluster_upstream_rq_time_bucket", name)}))`,
    (rows) => {
      latencies.clear();
      for (const row of rows) latencies.set(keyOf(row), Number(row.value[1]));
    },
  );
}
