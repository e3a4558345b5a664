import org.apache.dubbo.config.ApplicationConfig;
import org.apache.dubbo.config.ProtocolConfig;
import org.apache.dubbo.config.ReferenceConfig;
import org.apache.dubbo.config.RegistryConfig;
import org.apache.dubbo.config.ServiceConfig;
import org.apache.dubbo.config.bootstrap.DubboBootstrap;
import org.apache.dubbo.rpc.RpcException;

/** A Dubbo provider ({@code REGISTRY PORT}) or consumer ({@code REGISTRY}) for five minutes. */
public final class Greeting {
  /** The service. */
  public interface Greeter {
    String greet();
  }

  /** Answers with its port, which tells providers apart. */
  public static final class Provider implements Greeter {
    private final int port;

    Provider(int port) {
      this.port = port;
    }

    @Override
    public String greet() {
      return "hello from " + port;
    }
  }

  private static final int SECONDS = 300;

  private Greeting() {}

  public static void main(String[] args) throws InterruptedException {
    RegistryConfig registry = new RegistryConfig(args[0]);
    registry.setUseAsConfigCenter(false);
    registry.setUseAsMetadataCenter(false);
    registry.setTimeout(60_000);
    ApplicationConfig application = new ApplicationConfig("greeting");
    application.setQosEnable(false);
    DubboBootstrap dubbo = DubboBootstrap.getInstance().application(application).registry(registry);
    if (args.length > 1) {
      provide(dubbo, Integer.parseInt(args[1]));
    } else {
      consume(dubbo);
    }
    System.exit(0);
  }

  private static void provide(DubboBootstrap dubbo, int port) throws InterruptedException {
    ServiceConfig<Greeter> service = new ServiceConfig<>();
    service.setInterface(Greeter.class);
    service.setRef(new Provider(port));
    dubbo.protocol(new ProtocolConfig("dubbo", port)).service(service).start();
    Thread.sleep(SECONDS * 1000L);
  }

  private static void consume(DubboBootstrap dubbo) throws InterruptedException {
    ReferenceConfig<Greeter> reference = new ReferenceConfig<>();
    reference.setInterface(Greeter.class);
    reference.setCheck(false);
    dubbo.reference(reference).start();
    for (int second = 0; second < SECONDS; second++) {
      try {
        System.out.println(reference.get().greet());
      } catch (RpcException error) {
        System.out.println(error.isForbidden() ? "no provider" : error.getMessage());
      }
      Thread.sleep(1000);
    }
  }
}
