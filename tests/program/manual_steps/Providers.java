import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.ArrayDeque;
import java.util.Collections;
import java.util.Deque;
import java.util.List;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.ZooDefs.Perms;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.data.ACL;
import org.apache.zookeeper.data.Id;

/**
 * Lets providers come and go in ZooKeeper, below the node in the first argument. Appends each name
 * to the file {@code left} before its deletion. While the file {@code pause} exists, it changes
 * nothing, and lists the running providers in {@code zookeeper.idle}.
 */
public final class Providers {
  private static final int RUNNING = 60;
  private static final List<ACL> OPEN =
      Collections.singletonList(new ACL(Perms.ALL, new Id("world", "anyone")));

  public static void main(String[] args) throws Exception {
    ZooKeeper client = new ZooKeeper("127.0.0.1:2181", 60_000, event -> {});
    Deque<String> running = new ArrayDeque<>();
    for (int number = 0; ; number++) {
      String path = args[0] + "/zookeeper-" + number;
      client.create(path, new byte[0], OPEN, CreateMode.EPHEMERAL);
      running.add(path);
      if (running.size() <= RUNNING) {
        continue;
      }
      String leaver = running.remove();
      Files.writeString(Path.of("left"), leaver + "\n", StandardOpenOption.APPEND);
      client.delete(leaver, -1);
      Thread.sleep(500);
      if (Files.exists(Path.of("pause"))) {
        Files.write(Path.of("zookeeper.new"), running);
        Files.move(Path.of("zookeeper.new"), Path.of("zookeeper.idle"));
        while (Files.exists(Path.of("zookeeper.idle"))) {
          Thread.sleep(50);
        }
      }
    }
  }
}
