<!-- Dubbo 2.7, the last line whose own jar has the registries of both ZooKeeper and etcd. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>etcd-syncer</groupId>
  <artifactId>dubbo</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.dubbo</groupId><artifactId>dubbo</artifactId><version>${release}</version></dependency>
    <dependency><groupId>org.apache.curator</groupId><artifactId>curator-x-discovery</artifactId><version>5.1.0</version></dependency>
    <dependency><groupId>io.etcd</groupId><artifactId>jetcd-core</artifactId><version>0.5.7</version></dependency>
  </dependencies>
</project>
