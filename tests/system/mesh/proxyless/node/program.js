// The test program for grpc-js; ../programs.py describes it.
const grpc = require("@grpc/grpc-js");
const xds = require("@grpc/grpc-js-xds");
const readline = require("node:readline");

xds.register();
const same = (bytes) => bytes;
const [name, address] = process.argv.slice(2);

if (name) {
  const server = new xds.XdsServer();
  const reply = Buffer.concat([Buffer.from([10, name.length]), Buffer.from(name)]);
  for (const method of ["Name", "Admin"]) {
    server.register(`/test.Echo/${method}`, (_, done) => done(null, reply), same, same, "unary");
  }
  server.bindAsync(address, new xds.XdsServerCredentials(grpc.ServerCredentials.createInsecure()), (error) => {
    if (error) throw error;
  });
}

const clients = {};
const lines = readline.createInterface({ input: process.stdin });
lines.on("close", () => process.exit(0));
lines.on("line", (line) => {
  const [target, method, ...headers] = line.trim().split(" ");
  clients[target] ??= new grpc.Client(target, new xds.XdsChannelCredentials(grpc.credentials.createInsecure()));
  const metadata = new grpc.Metadata();
  while (headers.length) metadata.add(headers.shift(), headers.shift());
  const options = { deadline: Date.now() + 20000 };
  clients[target].makeUnaryRequest(method, same, same, Buffer.alloc(0), metadata, options, (error, reply) =>
    console.log(error ? `${error.code} ${JSON.stringify(error.details)}` : `0 ${reply.subarray(2)}`),
  );
});
