// The test program for grpc-java; ../programs.py describes it.

import com.google.protobuf.StringValue;
import io.grpc.*;
import io.grpc.protobuf.ProtoUtils;
import io.grpc.stub.*;
import io.grpc.xds.*;
import java.util.*;
import java.util.concurrent.TimeUnit;

public class Program {
  static MethodDescriptor<StringValue, StringValue> describe(String path) {
    var marshaller = ProtoUtils.marshaller(StringValue.getDefaultInstance());
    return MethodDescriptor.newBuilder(marshaller, marshaller)
        .setType(MethodDescriptor.MethodType.UNARY)
        .setFullMethodName(path.substring(1))
        .build();
  }

  static void serve(String name, int port) throws Exception {
    var service = ServerServiceDefinition.builder("test.Echo");
    for (var method : List.of("Name", "Admin")) {
      service.addMethod(describe("/test.Echo/" + method), ServerCalls.asyncUnaryCall((request, replies) -> {
        replies.onNext(StringValue.of(name));
        replies.onCompleted();
      }));
    }
    var credentials = XdsServerCredentials.create(InsecureServerCredentials.create());
    XdsServerBuilder.forPort(port, credentials).addService(service.build()).build().start();
  }

  public static void main(String[] arguments) throws Exception {
    if (arguments.length > 0) {
      serve(arguments[0], Integer.parseInt(arguments[1].replaceAll(".*:", "")));
    }
    var credentials = XdsChannelCredentials.create(InsecureChannelCredentials.create());
    var channels = new HashMap<String, Channel>();
    for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
      var words = lines.nextLine().split(" ");
      var channel = channels.computeIfAbsent(words[0], target -> Grpc.newChannelBuilder(target, credentials).build());
      var metadata = new Metadata();
      for (int at = 2; at < words.length; at += 2) {
        metadata.put(Metadata.Key.of(words[at], Metadata.ASCII_STRING_MARSHALLER), words[at + 1]);
      }
      channel = ClientInterceptors.intercept(channel, MetadataUtils.newAttachHeadersInterceptor(metadata));
      var options = CallOptions.DEFAULT.withDeadlineAfter(20, TimeUnit.SECONDS);
      try {
        var reply = ClientCalls.blockingUnaryCall(channel, describe(words[1]), options, StringValue.of(""));
        System.out.println("0 " + reply.getValue());
      } catch (StatusRuntimeException error) {
        System.out.println((error.getStatus().getCode().value() + " " + error + error.getCause()).replace('\n', ' '));
      }
    }
    System.exit(0);
  }
}
