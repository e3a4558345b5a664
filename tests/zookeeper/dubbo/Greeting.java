import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import org.apache.dubbo.common.URL;
import org.apache.dubbo.config.ApplicationConfig;
import org.apache.dubbo.config.ProtocolConfig;
import org.apache.dubbo.config.ReferenceConfig;
import org.apache.dubbo.config.RegistryConfig;
import org.apache.dubbo.config.ServiceConfig;
import org.apache.dubbo.config.bootstrap.DubboBootstrap;
import org.apache.dubbo.registry.Registry;
import org.apache.dubbo.registry.support.AbstractRegistry;
import org.apache.dubbo.registry.support.AbstractRegistryFactory;
import org.apache.dubbo.rpc.RpcException;

/**
 * A Dubbo provider ({@code REGISTRY PORT}) or consumer ({@code REGISTRY}) for {@code -Dseconds}, or
 * five minutes. With {@code -Dlist=true}, a consumer also prints the hosts of its providers.
 */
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

  private static final int SECONDS = Integer.getInteger("seconds", 300);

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
      if (Boolean.getBoolean("list")) {
        System.out.println("providers " + String.join(" ", providerHosts()));
      }
      Thread.sleep(1000);
    }
  }

  /** The hosts in the last list that the consumer has received from its registry. */
  private static Set<String> providerHosts() {
    Set<String> hosts = new TreeSet<>();
    for (Registry registry : AbstractRegistryFactory.getRegistries()) {
      for (Map<String, List<URL>> lists : ((AbstractRegistry) registry).getNotified().values()) {
        for (URL url : lists.getOrDefault("providers", List.of())) {
          if (!url.getProtocol().equals("empty")) {
            hosts.add(url.getHost());
          }
        }
      }
    }
    return hosts;
  }
}
